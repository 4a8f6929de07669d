"""Tune a pretrained language model on a user's own chats, and let an exported one answer."""

import logging
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path, PureWindowsPath
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from flobc.errors import DataError, ProtocolError, UsageError
from flobc.extras import require_extras
from flobc.host.documents import read_document
from flobc.learning.data.chats import CHATS, Chat
from flobc.learning.data.data_files import describe_left_out
from flobc.learning.data.loaded_data import build_data_options, build_splits
from flobc.learning.data.loader import load_own
from flobc.learning.data.task_uri import ALL_WEIGHTS, ENCODING, TUNINGS, TaskUri, Tuning, parse_tuning, resolve
from flobc.learning.frameworks.chat_templates import encode_chats, encode_question
from flobc.learning.frameworks.huggingface import ADAPTER_TUNING, FINE_TUNING, Checkpoint, add_adapter
from flobc.learning.frameworks.pytorch.batches import Batch, load_batch
from flobc.learning.frameworks.pytorch.computed_tensors import find_differing_tensor
from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.device import get_device
from flobc.learning.frameworks.pytorch.distinct_tokens import computing_distinct_tokens
from flobc.learning.frameworks.pytorch.flat_parameters import digest_vector
from flobc.learning.frameworks.pytorch.huggingface_files import import_library, load_files, load_tokenizer, quietly
from flobc.learning.frameworks.pytorch.model_errors import explaining_errors
from flobc.learning.frameworks.pytorch.model_factory import read_vector
from flobc.learning.frameworks.pytorch.model_probe import ModelTraits
from flobc.learning.frameworks.pytorch.nested_labels import require_tensor
from flobc.learning.frameworks.pytorch.objectives import IGNORED, OBJECTIVES, Objective
from flobc.learning.frameworks.pytorch.placement import find_device
from flobc.learning.task_api.model_files import ADAPTER_CONFIG, DIGEST_PREFIXES
from flobc.learning.task_api.task import DataSource, Evaluation, Examples, Indices, Splits, Vector
from flobc.learning.tasks.export_files import read_exported_encoding
from flobc.learning.tasks.own_data import DataTask, add_encoding
from flobc.learning.tasks.pretrained import PretrainedModel
from flobc.learning.user_code.signatures import read_signature
from flobc.old_formats.layouts import decode_stored_genesis
from flobc.protocol.chain_metric import ACCURACY, ChainMetric

logger = logging.getLogger(__name__)

_BATCH_SIZE = 8
"""The trl default."""
_STEPS = 20
"""With fewer, a round spends more time on scoring than on training."""
_SCORED_TOKENS = 256
"""Short chats share a pass of this many tokens. On a CPU, a token then costs 0.7 as much as in a chat of 55 alone."""
_LOGITS_OPTION = "logits_to_keep"
_NEW_TOKENS = 256
"""An answer ends here if the model does not end it. On a CPU, a small model writes this many in about half a minute."""


class Sums(NamedTuple):
    """Of the answers in one chat: the number of tokens, the sum of their losses, and how many are predicted."""

    tokens: int
    loss: float
    predicted: int


class _ScoreCache(NamedTuple):
    """The digest of a model, and its sums by the digest of each chat."""

    model: bytes
    sums: dict[str, Sums]


class ChatTask(DataTask):
    """The task ``data:chats.jsonl?model=OWNER/NAME``. Its model does not depend on the data."""

    def __init__(self, options: TaskUri) -> None:
        super().__init__(options)
        self._tuning = parse_tuning(options.tune)
        settings = FINE_TUNING if self._tuning.method == ALL_WEIGHTS else ADAPTER_TUNING
        self.default_settings = replace(
            settings,
            batch_size=_BATCH_SIZE,
            steps=_STEPS,
            warmup_rounds=0,
            micro_batch_size=self._tuning.micro_batch_size,
        )

        self._checkpoint: Checkpoint | None = None
        self._skips_prompts = False
        self._score_cache = _ScoreCache(b"", {})
        self._persons: tuple[Indices, ...] = ()

    def get_persons(self) -> tuple[Indices, ...]:
        """Return the number of each loaded chat's person: one array each for training, validation and test."""
        return self._persons

    def get_encoding(self) -> Mapping[str, Any]:
        """Return the name of the model, and how it is tuned."""
        own = {"format": CHATS, "model": self.options.model, "tune": self.options.tune or TUNINGS[0]}
        return self.find_known_encoding(self.trial_source) or own

    def initial_vector(self, seed: int) -> Vector:
        """Return a new adapter of shape (D,) for this seed, without loading the base again."""
        if self.options.start_from:
            return super().initial_vector(seed)

        info = self.model_info()
        module: Any = self.module_pool.factory.build(seed=0)
        with own_randomness(seed):
            for layer in module.modules():
                if hasattr(layer, "reset_lora_parameters"):
                    layer.lora_A.cpu()  # a GPU draws other numbers, but all parties need the same
                    layer.reset_lora_parameters("default", init_lora_weights=True)
        return read_vector(module, info)

    def get_objective(self) -> Objective:
        """Return the loss that the model computes itself."""
        return OBJECTIVES["model"]

    def get_chain_metric(self) -> ChainMetric:
        """Return the accuracy: the share of the answers' tokens that the model predicts."""
        return ACCURACY

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Return the loss and the accuracy of the answers' tokens, for a model of shape (D,).

        The last model's results are cached for each chat. The results by site and their bootstrap ask for the same
        chats dozens of times.
        """
        digest = digest_vector(vector)
        cache = self._score_cache
        if cache.model != digest:
            cache = _ScoreCache(digest, {})
            self._score_cache = cache

        keys = [examples[row : row + 1].digest() for row in range(len(examples))]
        sums = cache.sums
        # If any chat is not cached, all are scored again, because the last bits depend on which chats share a pass.
        if any(key not in sums for key in keys):
            with explaining_errors(self.name, examples):
                module = self.prepare_parts(examples).model.load_replica(vector).module.eval()
                sums = dict(zip(keys, _score_each(module, examples, skips_prompts=self._skips_prompts), strict=True))
            cache.sums.update(sums)

        evaluation = _summarise([sums[key] for key in keys])
        return evaluation, evaluation.accuracy

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Return the results of :meth:`evaluate_with_metric` by name."""
        evaluation, accuracy = self.evaluate_with_metric(vector, examples, ACCURACY.name)
        return {"loss": evaluation.loss, "accuracy": accuracy}

    def predict_outcomes(self, vector: Vector, examples: Examples) -> None:
        """Return None, because an answer is not a single outcome."""

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Return nothing. Any language model is better than a constant token, so comparing is not worth a pass."""
        return ()

    def _get_pretrained(self, source: DataSource) -> PretrainedModel:
        pretrained = self.find_pretrained(source)
        assert pretrained is not None  # the task's name requires one
        return pretrained

    def find_exported_tokenizer(self) -> Any:
        """Return the pretrained model's tokenizer, with its chat template."""
        return self._get_pretrained(self.trial_source).chat_tokenizer

    def read_splits(self, source: DataSource) -> Splits:
        """Load and tokenize the chats, and remember the person of each and the notes about the data."""
        path = resolve(self.options.path, source.directory)
        data = load_own(path, replace(build_data_options(self.options, source.directory), division=self.get_division()))
        if data.encoding["format"] != CHATS:
            raise DataError(f"{path} holds no chats, but the model learns from them; give it .jsonl files.")

        pretrained = self._get_pretrained(source)
        splits = data.splits
        parts = (splits.train, splits.validation, splits.test)
        chats = [data.chats[index] for part in parts for index in np.asarray(part.features)]
        encoded = encode_chats(pretrained.chat_tokenizer, chats, _limit_length(self._tuning, pretrained.config))

        if not self.notes:  # a task may load its data several times
            for warning in (*describe_left_out(path), *encoded.warnings):
                logger.warning("%s", warning)
        self.notes = (*data.notes, *self.describe_start())

        # Encoding may drop chats, so find the part, the person and the site of those that remain.
        part_numbers = np.repeat(range(len(parts)), list(map(len, parts)))[encoded.kept]
        rows = [np.flatnonzero(part_numbers == number) for number in range(len(parts))]
        self._persons = tuple(np.concatenate(data.persons)[encoded.kept][part_rows] for part_rows in rows)
        self.keep_division(replace(self.get_division(), parts=data.parts, persons=self._persons))
        site_names: list[Any] = [splits.groups, splits.validation_groups, splits.test_groups]
        groups = None if splits.groups is None else np.concatenate(site_names)[encoded.kept]
        return build_splits([encoded.examples[part_rows] for part_rows in rows], rows, groups)

    def load_trial_examples(self) -> Examples:
        """Return made-up tokens for the export's check, which would take minutes with long chats and a large model."""
        tokens = np.arange(1, 9).reshape(2, 4)
        return Examples({"input_ids": tokens, "attention_mask": np.ones_like(tokens)}, tokens)

    def get_known_traits(self) -> ModelTraits:
        """Return the traits without trial passes. ``remembers`` makes the first training check them."""
        config = self._get_pretrained(self.trial_source).config.get_text_config().to_dict()
        draws = any(value for name, value in config.items() if "drop" in name)
        return ModelTraits(
            draws_training=draws, draws_evaluation=False, recomputes=False, remembers=True, moving=frozenset()
        )

    def arrange_batches(
        self, module: nn.Module, batches: Iterable[Batch], per_pass: int, *, draws: bool
    ) -> Iterator[Batch]:
        """Yield trimmed batches. Meanwhile the module computes equal tokens once, unless dropout makes them differ."""
        with nullcontext() if draws else computing_distinct_tokens(module):
            yield from (_trim(batch, skips_prompts=self._skips_prompts) for batch in batches)

    def build_for_encoding(self) -> nn.Module:
        """Load the pretrained language model, and add a LoRA adapter unless all weights are tuned."""
        tuning = self._tuning
        if self._checkpoint is None:
            options = _choose_precision(tuning.base)
            self._checkpoint = self._get_pretrained(self.trial_source).open_checkpoint("CausalLM", options)

        module: Any
        module, random_weights = self._checkpoint.load_model()
        # Weights that the checkpoint lacks would be random, and a masked language model would see the answers.
        if random_weights or "MaskedLM" in str(module.config.architectures):
            raise UsageError(f"{self.options.model} is not a complete model that writes text; choose one for chats.")
        self._skips_prompts = _LOGITS_OPTION in read_signature(module.forward).parameters

        if tuning.method != ALL_WEIGHTS:
            lora = import_library("peft").LoraConfig(
                task_type="CAUSAL_LM", r=tuning.rank, lora_alpha=2 * tuning.rank, target_modules="all-linear"
            )
            module = add_adapter(module, lora, random_weights)

        if self._skips_prompts:
            module.register_forward_pre_hook(_keep_labelled_logits, with_kwargs=True)
        return add_encoding(module, self.get_encoding())


def _limit_length(tuning: Tuning, config: Any) -> int:
    return min(tuning.max_length, getattr(config, "max_position_embeddings", None) or tuning.max_length)


def _trim(batch: Batch, *, skips_prompts: bool) -> Batch:
    """Remove the padding that all chats have, and with ``skips_prompts`` the labels before the first answer."""
    length = int(batch.inputs["attention_mask"].sum(1).max())
    inputs = {name: tensor[:, :length].long() for name, tensor in batch.inputs.items()}
    labels = require_tensor(batch.labels)
    start = int((labels[:, 1:] != IGNORED).any(0).int().argmax()) if skips_prompts else 0
    return Batch(inputs, labels[:, start:length].contiguous())


def _keep_labelled_logits(_module: nn.Module, arguments: Any, inputs: dict[str, Any]) -> tuple[Any, dict[str, Any]]:
    """Compute logits only for the last positions, which have labels. They take a fifth of a small model's time."""
    labels = inputs.get("labels")
    if labels is None:
        return arguments, inputs
    return arguments, {_LOGITS_OPTION: labels.shape[1], "use_cache": False, **inputs}


def _score_each(module: nn.Module, examples: Examples, *, skips_prompts: bool = False) -> list[Sums]:
    """Return the sums over the answers' tokens for each chat. Chats of similar length share a forward pass."""
    assert isinstance(examples.features, Mapping)
    sums_by_row: dict[int, Sums] = {}
    for rows in _group_by_length(np.sum(examples.features["attention_mask"], axis=1)):
        batch = _trim(load_batch(examples[rows], find_device(module), None), skips_prompts=skips_prompts)
        with torch.no_grad(), computing_distinct_tokens(module):
            logits = batch.feed(module, feeds_labels=True).logits[:, :-1]

        for row, outputs, targets in zip(rows.tolist(), logits, require_tensor(batch.labels)[:, 1:], strict=True):
            is_answer = targets != IGNORED
            scores = outputs[is_answer].float()
            labels = targets[is_answer]
            loss = nn.functional.cross_entropy(scores, labels, reduction="sum")
            sums_by_row[row] = Sums(
                tokens=len(labels), loss=float(loss), predicted=int((scores.argmax(1) == labels).sum())
            )
    return [sums_by_row[row] for row in range(len(examples))]


def _group_by_length(lengths: npt.NDArray[np.int64]) -> Iterator[npt.NDArray[np.int64]]:
    """Yield the rows of each pass. Their lengths are similar, so there is little padding."""
    rows = np.argsort(-lengths, kind="stable")
    while len(rows):
        group, rows = np.split(rows, [max(1, _SCORED_TOKENS // lengths[rows[0]])])
        yield group


def _summarise(chats: Sequence[Sums]) -> Evaluation:
    if not chats:
        raise DataError("There are no chats to score on; check the shard.")
    tokens, loss, predicted = np.sum(chats, axis=0).tolist()
    return Evaluation(loss / tokens, predicted / tokens, len(chats))


def _choose_precision(base: str) -> dict[str, Any]:
    """Return the options of ``from_pretrained`` for a base of this precision."""
    if base != "4bit":
        return {"dtype": getattr(torch, base)}

    require_extras("quantization")
    computing = torch.float32 if get_device().type == "cpu" else torch.bfloat16
    config = import_library("transformers").BitsAndBytesConfig(
        load_in_4bit=True, bnb_4bit_quant_type="nf4", bnb_4bit_compute_dtype=computing
    )
    return {"dtype": torch.float32, "quantization_config": config}


def _load_adapter(folder: Path, options: Mapping[str, Any]) -> Any:
    """Return an exported adapter on its base, which must be the chain's (CHAIN-19)."""
    try:
        model = decode_stored_genesis(read_document(folder / "genesis"), str(folder)).model
    except (OSError, ProtocolError) as error:
        raise UsageError(f"Cannot read the genesis in {folder} ({error}); export the model again.") from error

    peft = import_library("peft")
    base = str(load_files(peft.PeftConfig, str(folder)).base_model_name_or_path)
    advice = f"in a copy of {folder}, set base_model_name_or_path in {ADAPTER_CONFIG} to the path of the chain's base."
    if PureWindowsPath(base).anchor and not Path(base).is_dir():
        raise UsageError(f"The base model {base} is not on this machine; {advice}")

    module = load_files(peft.AutoPeftModelForCausalLM, str(folder), **options)
    frozen = (each for each in model.tensors if each.kind == "frozen" and each.name != ENCODING)
    of_base = [each for each in frozen if not each.name.startswith(DIGEST_PREFIXES)]
    if name := find_differing_tensor(module, of_base, model.computed):
        raise UsageError(f"The base model {base} differs from the chain's in {name}; {advice}")
    return module


class ExportedChatModel:
    """The exported folder of a chat model, on the base that it names.

    Raises:
        UsageError: The folder or its base cannot be loaded.
    """

    def __init__(self, folder: Path) -> None:
        if not folder.is_dir():
            raise UsageError(f"{folder.name} has no tokenizer; export a folder, with an --out without extension.")

        self._tuning = parse_tuning(read_exported_encoding(folder)["tune"])
        self._tokenizer = load_tokenizer(str(folder))

        options = _choose_precision(self._tuning.base)
        if (folder / ADAPTER_CONFIG).exists():
            self._module = _load_adapter(folder, options)
        else:
            self._module = load_files(import_library("transformers").AutoModelForCausalLM, str(folder), **options)
        self._module.eval()

    def answer(self, chat: Chat) -> str:
        """Return the answer to a chat's last question, always with the most likely next token."""
        question = torch.tensor([encode_question(self._tokenizer, chat)], device=self._module.device)
        length = question.shape[1]
        positions = getattr(self._module.config, "max_position_embeddings", length + _NEW_TOKENS)
        max_new_tokens = min(_NEW_TOKENS, positions - length)
        if max_new_tokens <= 0:
            raise DataError(f"A question has {length} tokens, which leaves the model no room to answer; shorten it.")

        configured_end_tokens = np.ravel(self._module.generation_config.eos_token_id).tolist()
        end_tokens = [token for token in (*configured_end_tokens, self._tokenizer.eos_token_id) if token is not None]
        with quietly():
            tokens = self._module.generate(
                input_ids=question,
                attention_mask=torch.ones_like(question),
                max_new_tokens=max_new_tokens,
                do_sample=False,  # these replace the base's own settings
                num_beams=1,
                num_return_sequences=1,
                repetition_penalty=1.0,
                no_repeat_ngram_size=0,
                eos_token_id=end_tokens,
            )[0, length:].tolist()

        if tokens[-1] not in end_tokens:
            logger.warning("An answer is cut after %d tokens, because the model did not end it.", max_new_tokens)
        return str(self._tokenizer.decode(tokens, skip_special_tokens=True)).strip()

    def measure(self, chats: Sequence[Chat], sites: Sequence[str]) -> list[dict[str, Any]]:
        """Return a row for all chats, and for each of several ``sites``. Loss and accuracy are those of the answers."""
        encoded = encode_chats(self._tokenizer, chats, _limit_length(self._tuning, self._module.config))
        for warning in encoded.warnings:
            logger.warning("%s", warning)

        sums_per_chat = _score_each(self._module, encoded.examples)
        by_site = defaultdict(list)
        for index, sums in zip(encoded.kept, sums_per_chat, strict=True):
            by_site[sites[index]].append(sums)

        parts = [("all", sums_per_chat)]
        if len(set(sites)) > 1:
            parts += sorted(by_site.items())

        rows = []
        for site, part in parts:
            result = _summarise(part)
            rows.append({"site": site, "examples": result.examples, "loss": result.loss, "accuracy": result.accuracy})
        return rows
