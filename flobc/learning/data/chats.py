"""Read chats from JSON lines, in the formats of the library trl."""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flobc.errors import DataError

CHATS = "flobc-chats-1"
"""Format of the encoding of chats. It has no fields of its own, so it reveals nothing of the data."""
_ROLES = ("system", "developer", "user", "assistant", "tool")
_EXAMPLE = '{"messages": [{"role": "user", "content": "..."}, {"role": "assistant", "content": "..."}]}'


@dataclass(frozen=True)
class Chat:
    """One chat to learn from, or to answer.

    Attributes:
        messages: Its messages, each with a role and a content.
        answers: The indices of the messages to learn.
        is_plain: Whether it is a prompt and its completion, which get no chat template.
        options: Arguments for the chat template, such as the tools.
    """

    messages: Sequence[Mapping[str, Any]]
    answers: Sequence[int]
    is_plain: bool
    options: Mapping[str, Any]

    @property
    def question(self) -> Sequence[Mapping[str, Any]]:
        """The messages without the answer at their end, if there is one."""
        ends_with_answer = len(self.messages) > 1 and self.messages[-1]["role"] == "assistant"
        return self.messages[:-1] if ends_with_answer else self.messages


def parse_chat(record: Any, place: str, *, needs_answer: bool = True) -> Chat:
    """Return the chat in one line of a file.

    Args:
        record: The line's JSON value, with ``messages``, or with ``prompt`` and ``completion``.
        place: Where the line is. Error messages begin with it.
        needs_answer: Whether the chat must have an answer to learn.

    Raises:
        DataError: The line is not such a chat.
    """
    if not isinstance(record, Mapping) or not record.keys() & {"messages", "prompt"}:
        raise DataError(f"{place} has neither messages nor prompt and completion; write it as {_EXAMPLE}.")
    if needs_answer and record.get("label") is False:  # trl's unpaired preferences
        raise DataError(f"{place} has the label false, so its answer is rejected and must not be learnt; remove it.")

    # A list of messages is treated as a completion without a prompt.
    prompt = [] if "messages" in record else record["prompt"]
    completion = record.get("messages", record.get("completion"))
    is_plain = isinstance(prompt, str) and not isinstance(completion, list)
    prompt, completion = _convert_to_messages(prompt, completion, place)

    messages = prompt + completion
    # The answers are the assistant's messages after the prompt, unless their weight is 0. The very first message
    # answers nothing, even if it is the assistant's greeting.
    answers = [
        index
        for index in range(max(1, len(prompt)), len(messages))
        if messages[index]["role"] == "assistant" and messages[index].get("weight") != 0
    ]
    if needs_answer and not answers:
        raise DataError(
            f"{place} has no answer to learn; add a completion or a message of the assistant, or remove it."
        )

    try:
        tools = record.get("tools") or None
        options = {"tools": json.loads(tools) if isinstance(tools, str) else tools}
        return Chat(messages, answers, is_plain, options | (record.get("chat_template_kwargs") or {}))
    except (ValueError, TypeError) as error:
        raise DataError(f"{place} has invalid tools or chat_template_kwargs ({error}); fix or remove them.") from error


def _convert_to_messages(prompt: Any, completion: Any, place: str) -> tuple[list[Any], list[Any]]:
    """Return a prompt and its completion as lists of messages. Either may be given as a text."""
    if isinstance(prompt, str):
        prompt = [{"role": "user", "content": prompt}]
    if isinstance(completion, str) and prompt:
        completion = [{"role": "assistant", "content": completion}]
    completion = completion or []

    are_lists = isinstance(prompt, list) and isinstance(completion, list)
    messages = prompt + completion if are_lists else []
    if not messages or not all(map(_is_message, messages)):
        raise DataError(
            f"{place} needs a list of messages, each with a role ({', '.join(_ROLES)}) and a text as content."
        )
    return prompt, completion


def _is_message(item: Any) -> bool:
    if not isinstance(item, Mapping) or item.get("role") not in _ROLES:
        return False
    return isinstance(item.get("content"), str) or bool(item.get("tool_calls"))


@dataclass(frozen=True)
class ChatLine:
    """A line's ``text``, the object in it, its chat, and the name of its ``file`` without the ending."""

    text: str
    record: Mapping[str, Any]
    chat: Chat
    file: str


def read_chats(files: Sequence[Path], *, needs_answer: bool = True) -> list[ChatLine]:
    """Return the lines of chat files.

    Raises:
        DataError: A file is unreadable or empty, or has an invalid line, which the message names.
    """
    lines: list[ChatLine] = []
    for file in files:
        try:
            texts = file.read_bytes().splitlines()  # as bytes, because a JSON string may have Unicode's line breaks
        except OSError as error:
            raise _build_unreadable(file, error) from error
        lines += parse_chat_lines(texts, file, needs_answer=needs_answer)
    return lines


def parse_chat_lines(lines: Iterable[bytes], file: Path, *, needs_answer: bool) -> Iterator[ChatLine]:
    """Like :func:`read_chats`, for the lines of one file as they arrive."""
    is_empty = True
    for number, line in enumerate(lines, 1):
        try:
            text = line.decode("utf-8-sig")
        except UnicodeError as error:
            raise _build_unreadable(file, error) from error
        if not text.strip():
            continue

        place = f"Line {number} of {file.name}"
        try:
            record = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise DataError(f"{place} is not valid JSON; write each chat on one line, as {_EXAMPLE}.") from error
        is_empty = False
        yield ChatLine(text, record, parse_chat(record, place, needs_answer=needs_answer), file.stem)
    if is_empty:
        raise DataError(f"{file} holds no chats; write one on each line.")


def _build_unreadable(file: Path, error: Exception) -> DataError:
    return DataError(f"Cannot read {file} ({error}); save it as JSON lines in UTF-8.")


def read_field(lines: Sequence[ChatLine], name: str) -> list[str]:
    """Return each line's value of a field, such as its site.

    Raises:
        DataError: A line lacks the field.
    """
    missing = sum(line.record.get(name) is None for line in lines)
    if missing:
        raise DataError(f"{missing} of {len(lines)} chats have no field {name!r}; add it to each line.")
    return [str(line.record[name]) for line in lines]
