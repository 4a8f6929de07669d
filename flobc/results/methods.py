"""Write the methods of a study from the facts of its chain."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from flobc.analysis.site_table import has_body, read_site_table
from flobc.chain.block_checks import require_certified
from flobc.chain.offchain_metadata import SiteNodes
from flobc.chain.readers import ChainReader
from flobc.data.task_uri import PREFIX, parse_data_name
from flobc.protocol.blocks import Block, Reason
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import PICO
from flobc.task_api.train_settings import decode_budget, decode_train_settings
from flobc.text.formatting import show_count

_MODELS = {
    "": "a neural network",
    "mlp": "a multilayer perceptron",
    "linear": "a generalised linear model",
    "cnn": "a convolutional network",
    "resnet18": "a ResNet-18",
}
_OPTIONS = {
    "group_by": "Rows with the same {} counted as one patient.",
    "class_weight": "Classes were weighted in the loss ({}), which shifts the predicted risks.",
    "start_from": "The study started from an earlier model.",
}


def describe_task(genesis: Genesis, *, has_model: bool = True) -> tuple[str, ...]:
    """Return sentences about the outcome, eligibility and, if the study ``has_model``, the model."""
    weights = f"{genesis.model.count('train'):,} trained parameters"
    kind, _, rest = genesis.task.partition(":")
    if kind != PREFIX:
        code = f" (digest {genesis.code.hex()[:16]})" if genesis.code else ""
        return (
            f"The code of the task {genesis.task}{code} defined the patients and the outcome.",
            "Each example counted as one patient.",
            *[f"The model had {weights}."] * has_model,
        )
    task = parse_data_name(rest)
    criteria = f" and met these criteria: {', '.join(task.where)}" if task.where else ""
    sentences = [f"The outcome was the column “{task.label}”."] if task.label else []
    sentences.append(f"Patients were included if they had a known outcome{criteria}.")
    if has_model:
        sentences.append(f"The model was {_MODELS.get(task.model, f'the pretrained {task.model}')} with {weights}.")
    if task.drop:
        sentences.append(f"These columns were not used: {', '.join(task.drop)}.")
    return (*sentences, *(text.format(getattr(task, name)) for name, text in _OPTIONS.items() if getattr(task, name)))


def describe_training(
    reader: ChainReader, sites: Sequence[SiteNodes], height: int
) -> tuple[tuple[str, ...], dict[str, tuple[str, ...]]]:
    """Return the methods for the model of ``height``, beginning with :func:`describe_task`, and each site's remarks.

    **Raises** VerificationError if a block is not certified.
    """
    blocks = read_bodies(reader)
    model = f"the model of round {height}" if height else "the model from before the first round"
    sentences = [
        *describe_task(reader.genesis),
        *_describe_split(reader.genesis),
        f"The model was trained by federated learning with FLoBC, in {show_count(reader.height, 'round')}.",
        *_describe_rules(reader),
        f"The results are those of {model}, which was chosen by the loss on the validation rows.",
    ]
    if few := sum(any(item.reason is Reason.TOO_FEW for item in block.body.decisions) for block in blocks):
        sentences.append(
            f"The model took no step in {show_count(few, 'round')}, because fewer updates than the agreed minimum "
            "were usable."
        )
    if len(blocks) < reader.height:
        sentences.append(f"Who took part is known for only {show_count(len(blocks), 'round')}; the others were pruned.")
    table = read_site_table(reader, sites, reader.height)
    findings = {row.site: (row.remark,) for row in (table.rows if table else ()) if row.remark}
    return tuple(sentences), {
        site.name: list_site_remarks(blocks, site) + findings.get(site.name, ()) for site in sites
    }


def read_bodies(reader: ChainReader) -> list[Block]:
    """Return the stored blocks that have their bodies. **Raises** VerificationError."""
    return [
        require_certified(reader.light_client, block, each)
        for each in range(max(1, reader.first), reader.height + 1)
        if (block := reader.block(each)) is not None and has_body(block)
    ]


def _describe_split(genesis: Genesis) -> list[str]:
    kind, _, rest = genesis.task.partition(":")
    if kind != PREFIX:
        return ["The task divided the examples into training, validation and test sets."]
    column = parse_data_name(rest).split_by
    # The genesis has neither the schema nor the names of the files, and both can prescribe the parts.
    how = f"in the order of {column}" if column else "at random within each class, unless schema or files set the parts"
    return [f"Rows were divided for training, validation and test {how}."]


def _describe_rules(reader: ChainReader) -> list[str]:
    configuration = reader.light_client.get_configuration(reader.height)
    params = configuration.params
    training = decode_train_settings(configuration.training)
    length = show_count(training.steps, "step") if training.steps else show_count(training.epochs or 1, "epoch")
    batches = "" if params.privacy.noise else f", batches of {training.batch_size}"
    privacy = "Training had no differential privacy."
    if params.privacy.noise:
        budget = decode_budget(configuration.training)
        epsilon = f", epsilon at most {budget:g} per row" if budget else ""
        privacy = (
            f"Training had differential privacy (delta {params.privacy.delta / PICO:g}{epsilon}), which does not "
            "cover the figures on this page."
        )
    is_changed = (params, configuration.training) != (reader.genesis.params, reader.genesis.training)
    return [
        f"In a round, each site trained for {length} (optimiser {training.optimizer}, learning rate "
        f"{training.learning_rate:g}, {training.schedule} schedule{batches}).",
        f"Updates were scored (scoring: {params.scoring.mode}) and combined (rule: {params.aggregation.rule}; server "
        f"optimiser: {params.optimizer.name}), and a quorum of validators certified each round.",
        *["These are the settings of the last round; earlier ones differed."] * is_changed,
        privacy,
    ]


def list_site_remarks(blocks: Sequence[Block], site: SiteNodes) -> tuple[str, ...]:
    """Return how often a site was absent or left out. That too few others were usable (ROUND-19) is neither."""
    counts: Counter[str] = Counter()
    for block in blocks:
        own = [item for item in block.body.decisions if item.trainer == site.trainer]
        if not any(item.share or item.reason is Reason.TOO_FEW for item in own):
            counts["its update was left out" if own else "absent"] += 1
    return tuple(f"{what} in {count} of {show_count(len(blocks), 'round')}" for what, count in sorted(counts.items()))
