"""Turn chats into tokens with a model's own template, and mark the tokens of the answers.

Theory of operation: transformers renders and tokenizes a chat. Its mask of the answers needs marks that most
templates lack. So an answer is found as trl finds a completion: it is what the template adds to the generation prompt.
Some templates write the last answer differently from earlier ones. An earlier one then reaches from its text to the
next special token. Each answer includes its end token, or the model would never learn to stop.
"""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.data.chats import Chat
from flobc.learning.frameworks.pytorch.objectives import IGNORED
from flobc.learning.task_api.task import Examples
from flobc.learning.user_code.signatures import read_signature


@dataclass(frozen=True, eq=False)
class EncodedChats:
    """Chats as tokens.

    Attributes:
        examples: The N chats that have an answer within the length. ``input_ids``, ``attention_mask`` and the labels
            have the shape (N, most tokens), and are padded at the end.
        kept: The indices of these chats among all.
        warnings: A sentence about chats that were too long, if there are any.
    """

    examples: Examples
    kept: list[int]
    warnings: list[str]


def encode_chats(tokenizer: Any, chats: Sequence[Chat], max_length: int) -> EncodedChats:
    """Return chats as tokens. All labels outside the answers are -100.

    Args:
        tokenizer: A fast transformers tokenizer, with the model's chat template.
        chats: Lists of messages, or prompts with their completions.
        max_length: Each chat is cut after this many tokens. One without a remaining answer is left out.

    Raises:
        UsageError: The tokenizer has no template, or is not a fast one.
        DataError: The template refuses a chat, or no chat has an answer within the length.
    """
    encoded = [_encode_chat(tokenizer, chat) for chat in chats]
    # No model predicts the first token.
    kept_indices = [index for index, (_, is_answer) in enumerate(encoded) if is_answer[1:max_length].any()]
    if not kept_indices:
        raise DataError(f"No chat has an answer within its first {max_length} tokens; raise max_length.")

    most_tokens = max(len(encoded[index][0]) for index in kept_indices)
    shape = (len(kept_indices), min(max_length, most_tokens))
    inputs = np.full(shape, tokenizer.pad_token_id or 0, np.int32)
    mask = np.zeros(shape, np.int8)
    labels = np.full(shape, IGNORED, np.int64)
    for row, index in enumerate(kept_indices):
        tokens, is_answer = (each[:max_length] for each in encoded[index])
        inputs[row, : len(tokens)] = tokens
        mask[row, : len(tokens)] = 1
        labels[row, : len(tokens)] = np.where(is_answer, tokens, IGNORED)

    warnings = []
    num_cut = sum(len(tokens) > max_length for tokens, _ in encoded)
    num_left_out = len(chats) - len(kept_indices)
    if num_cut or num_left_out:
        warnings.append(
            f"{num_cut} of {len(chats)} chats are cut after {max_length} tokens, and {num_left_out} are left out "
            "because no answer remains; raise max_length (`flobc docs pretrained chats`)."
        )
    return EncodedChats(Examples({"input_ids": inputs, "attention_mask": mask}, labels), kept_indices, warnings)


def encode_question(tokenizer: Any, chat: Chat) -> list[int]:
    """Return the tokens after which a model writes a chat's last answer.

    Raises:
        UsageError: The tokenizer has no template.
        DataError: The template refuses the chat.
    """
    text = _render(tokenizer, chat, chat.question, is_prompt=True)
    return list(tokenizer(text, add_special_tokens=chat.is_plain, verbose=False)["input_ids"])


def _encode_chat(tokenizer: Any, chat: Chat) -> tuple[npt.NDArray[Any], npt.NDArray[Any]]:
    """Return a chat's tokens, and whether each belongs to an answer."""
    text = _render(tokenizer, chat, chat.messages)
    # A template writes the special tokens itself.
    encoded = tokenizer(text, add_special_tokens=chat.is_plain, return_offsets_mapping=True, verbose=False)
    if "offset_mapping" not in encoded:
        raise UsageError(f"{tokenizer.name_or_path} has no fast tokenizer, which chats need; choose another model.")

    token_starts, token_stops = np.array(encoded["offset_mapping"]).reshape(-1, 2).T
    is_answer = np.zeros(len(token_starts), bool)
    stop = 0
    for index in chat.answers:
        start, stop = _find_answer(tokenizer, chat, index, text, stop)
        is_answer |= (token_stops > start) & (token_starts < stop)
    return np.array(encoded["input_ids"], np.int32), is_answer


def _find_answer(tokenizer: Any, chat: Chat, index: int, text: str, after: int) -> tuple[int, int]:
    """Return where the message ``index`` starts and stops in the chat's ``text``, behind the position ``after``."""
    prompt = _render(tokenizer, chat, chat.messages[:index], is_prompt=True)
    text_through_answer = (
        text if index == len(chat.messages) - 1 else _render(tokenizer, chat, chat.messages[: index + 1])
    )
    start = max(after, len(os.path.commonprefix([prompt, text])))  # noqa: RUF071 - texts, not paths
    if text.startswith(text_through_answer) and text.startswith(prompt):
        return start, len(text_through_answer)

    # The template has written this answer differently in the whole chat, so search for its text.
    question, answer = ((each.get("content") or "").strip() for each in chat.messages[index - 1 : index + 1])
    question_start = text.find(question, after)
    if question_start >= 0:  # the question may quote the answer
        start = max(start, question_start + len(question))
    start = text.find(answer.rpartition("</think>")[2].strip(), start)  # such templates drop earlier reasoning

    # The answer reaches to the end of the next special token.
    special_token_ends = []
    for token in tokenizer.added_tokens_decoder.values():
        token_start = text.find(token.content, start) if token.special else -1
        if token_start >= 0:
            special_token_ends.append(token_start + len(token.content))
    if start < 0 or not special_token_ends:
        raise DataError(
            f"The chat template of {tokenizer.name_or_path} rewrites answers, so they cannot be found; give each line "
            "a prompt and one completion."
        )
    return start, min(special_token_ends)


def _render(tokenizer: Any, chat: Chat, messages: Sequence[Mapping[str, Any]], *, is_prompt: bool = False) -> str:
    """Return these messages of a chat as the model reads them. A prompt ends where the model's answer begins."""
    if chat.is_plain:
        text = "".join(message["content"] for message in messages)
        end_token: str = tokenizer.eos_token or ""
        return text if is_prompt else text.removesuffix(end_token) + end_token

    if not tokenizer.chat_template:
        raise UsageError(
            f"{tokenizer.name_or_path} has no chat template; choose a model for chats, whose name often ends in "
            "Instruct, or give each line a prompt and a completion as plain texts."
        )

    # A chat's options may only be variables of the template. Options with these names would replace the template, or
    # change how it is applied.
    reserved_names = {*read_signature(tokenizer.apply_chat_template).parameters, *tokenizer.special_tokens_map}
    refused_names = (chat.options.keys() & reserved_names) - {"tools", "documents"}
    if refused_names:
        raise DataError(
            f"A chat's chat_template_kwargs set {min(refused_names)}, which would override the model's template; "
            "remove it."
        )

    try:
        options = {**chat.options, "tokenize": False, "add_generation_prompt": is_prompt}
        return str(tokenizer.apply_chat_template(list(messages), **options))
    except Exception as error:  # a template may raise anything
        roles = ", ".join(message["role"] for message in messages)
        raise DataError(f"The model's template refuses a chat with the roles {roles} ({error}); change it.") from error
