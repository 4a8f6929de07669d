"""Write the methods of a study from the facts of its chain and its schema."""

from collections.abc import Sequence
from typing import NamedTuple

from flobc.analysis.site_remarks import list_site_remarks, read_bodies
from flobc.analysis.site_table import read_site_table
from flobc.chain.annotations import SiteNodes
from flobc.chain.readers import ChainReader
from flobc.learning.data.held_out_shares import show_percent
from flobc.learning.data.table_encoding import TableEncoding
from flobc.learning.data.task_uri import PREFIX, parse_data_name
from flobc.learning.task_api.train_settings import OWN_OPTIMIZER, decode_budget, decode_train_settings
from flobc.learning.user_code.task_names import SCRIPT
from flobc.protocol.blocks import Reason
from flobc.protocol.configuration import Configuration
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import PICO
from flobc.protocol.update_protection import MASKED, get_protection
from flobc.text.formatting import show_count

_MODEL_NAMES = {
    "": "a neural network",
    "mlp": "a multilayer perceptron",
    "linear": "a generalised linear model",
    "cnn": "a convolutional network",
    "resnet18": "a ResNet-18",
}
_SCORING_SENTENCES = {
    "joint": "Validators judged the updates together, by how far training on their own validation rows continued them.",
    "alone": "Validators judged each update separately on their own validation rows.",
    "none": "Validators checked only that the updates were well formed.",
}
_MASKING_SENTENCE = (
    "Updates were protected by secure aggregation (double masking; Bonawitz and others, 2017), so that only sums of at "
    "least {} were revealed. The first round only exchanged keys. Validators measured each round's model on their own "
    "validation rows, and judged no single update."
)
_AGGREGATION_NAMES = {
    "weighted_mean": "a weighted mean",
    "median": "the coordinate-wise median",
    "trimmed_mean": "a coordinate-wise trimmed mean",
    "geometric_median": "the geometric median",
    "krum": "Krum",
    "multi_krum": "Multi-Krum",
}
_SERVER_OPTIMIZERS = {
    "none": "directly",
    "momentum": "with server momentum (FedAvgM)",
    "nesterov": "with Nesterov momentum",
    "adam": "with FedAdam",
    "yogi": "with FedYogi",
}
_OPTIMIZERS = {"sgd": "stochastic gradient descent", "adam": "Adam", "adamw": "AdamW"}
_COX_LOSS_SENTENCE = (
    "Its loss was Cox's partial likelihood within each batch of a trainer, with Breslow's method for ties."
)
_DETECTION_LIMITS_SENTENCE = (
    "Unless the schema gave a number for it, a result below a positive limit of detection counted as half the limit, "
    "and a result beyond any other limit as that limit."
)
_NO_INFERENCE_SENTENCE = (
    "The model was built for prediction; no odds ratio, hazard ratio or test of a predictor was computed."
)
_OPTION_SENTENCES = {
    "group_by": "Rows with the same {} counted as one patient.",
    "class_weight": "Classes were weighted in the loss ({}), which shifts the predicted risks.",
    "start_from": "The study started from an earlier model.",
}


def describe_task(genesis: Genesis, schema: TableEncoding | None, *, has_model: bool = True) -> tuple[str, ...]:
    """Return sentences about the outcome, eligibility and, if the study ``has_model``, the model."""
    kind, _, rest = genesis.task.partition(":")
    if kind != PREFIX:
        return _describe_code(genesis, has_model=has_model)
    task = parse_data_name(rest)

    sentences = []
    label = schema.label.name if schema else task.label
    if label:
        sentences.append(f"The outcome was the column “{label}”.")
    if schema:
        sentences += _describe_schema(schema)

    if task.has_chats:
        sentences.append("Each chat counted as one patient, and its answers were the outcome.")
    else:
        criteria = f" and met these criteria: {', '.join(task.where)}" if task.where else ""
        sentences.append(f"Patients were included if they had a known outcome{criteria}.")

    if has_model:
        sentences += _describe_model(genesis, task.model, is_survival=schema is not None and schema.time is not None)
    if task.drop:
        sentences.append(f"These columns were not used: {', '.join(task.drop)}.")
    for option, template in _OPTION_SENTENCES.items():
        if value := getattr(task, option):
            sentences.append(template.format(value))
    return tuple(sentences)


def _describe_code(genesis: Genesis, *, has_model: bool) -> tuple[str, ...]:
    """Return the methods' sentences about a task with code, of which only the digest and the model's size are known."""
    digest = f" (digest {genesis.code.hex()[:16]})" if genesis.code else ""
    sentences = [
        f"The code of the task {genesis.task}{digest} defined the patients and the outcome.",
        "Each example counted as one patient.",
    ]
    if has_model:
        sentences.append(f"The model had {_show_parameters(genesis)}.")
    return tuple(sentences)


def _describe_model(genesis: Genesis, model_name: str, *, is_survival: bool) -> list[str]:
    """Return the methods' sentences about a no-code task's model. An empty ``model_name`` is the default network."""
    model = _MODEL_NAMES.get(model_name, f"the pretrained {model_name}")
    if is_survival and model_name != "mlp":
        model = "a Cox proportional hazards model"

    sentences = [f"The model was {model} with {_show_parameters(genesis)}."]
    if is_survival:
        sentences.append(_COX_LOSS_SENTENCE)
    if model_name in ("", "mlp"):
        sentences += _describe_layers(genesis)
    return sentences


def _show_parameters(genesis: Genesis) -> str:
    return f"{genesis.model.count('train'):,} trained parameters"


def _describe_schema(schema: TableEncoding) -> list[str]:
    """Return the methods' sentences about how the table was read: its event, time column, codes and limits."""
    label = schema.label
    sentences = []

    # An outcome has an event if the researcher has named one, or if it has two classes. It is always the last class.
    if label.event or len(label.classes) == 2:
        event_class = label.classes[-1]
        sentences.append(f"The event was “{event_class}”.")
    if schema.time is not None:
        sentences.append(f"The column “{schema.time.name}” gave the time to the event, or else to censoring.")
    if codes := schema.describe_codes():
        sentences.append(f"Codes were read as follows: {codes}.")

    # Any numeric column may hold results beyond a limit of detection, such as "<5".
    if any(column.kind in ("number", "time") for column in (label.column, *schema.columns)):
        sentences.append(_DETECTION_LIMITS_SENTENCE)
    return sentences


def _describe_layers(genesis: Genesis) -> list[str]:
    """Return a sentence with the widths of a multilayer perceptron's layers, or no sentence for any other model."""
    shapes = [tensor.shape for tensor in genesis.model.tensors if tensor.kind == "train" and len(tensor.shape) > 1]
    # The default image model has convolutions, which a list of widths does not describe.
    if len(shapes) < 2 or any(len(shape) != 2 for shape in shapes):
        return []

    # A layer's weights have the shape (outputs, inputs).
    hidden_widths = " and ".join(str(shape[0]) for shape in shapes[:-1])
    return [
        f"It had {show_count(shapes[0][1], 'input')}, {show_count(len(shapes) - 1, 'hidden layer')} of {hidden_widths} "
        f"units (ReLU), and {show_count(shapes[-1][0], 'output')}."
    ]


def describe_inputs(schema: TableEncoding | None, scaling: str = "") -> list[str]:
    """Return the methods' sentences about how a table's columns became the model's inputs.

    Args:
        schema: The table's schema. With None, there are no sentences.
        scaling: A sentence that says where the schema's means come from, or an empty text.
    """
    columns = schema.columns if schema else ()
    predictors = [f"“{column.name}” ({column.kind})" for column in columns if column.width or column.kind == "text"]
    sentences = [f"The predictors were {', '.join(predictors)}.", _NO_INFERENCE_SENTENCE] if predictors else []

    numeric_columns = [column for column in columns if column.kind in ("number", "date")]
    if numeric_columns:
        sentences.append("Numbers were standardised, and cut at ten standard deviations.")
        if scaling:
            sentences.append(scaling)
        num_with_indicator = sum(bool(column.gaps) for column in numeric_columns)
        total = show_count(len(numeric_columns), "numeric column")
        indicator = f"and marked by an indicator in {num_with_indicator} of {total}"
        treatment = indicator if num_with_indicator else "without an indicator"
        sentences.append(f"A missing number was replaced by the mean, {treatment}.")

    if any(column.kind == "date" for column in columns):
        sentences.append("A date counted as a number, and also gave the sine and cosine of its time of year.")
    if any(column.kind == "category" for column in columns):
        sentences.append("A category had an indicator for each value in the schema; other values had none.")
    return sentences


class TrainingAccount(NamedTuple):
    """Sentences for the methods, the remarks about each site by its name, and what the results must say first."""

    sentences: tuple[str, ...]
    remarks: dict[str, tuple[str, ...]]
    warnings: tuple[str, ...]


def describe_training(reader: ChainReader, sites: Sequence[SiteNodes], height: int) -> TrainingAccount:
    """Describe how a chain has trained its model.

    Args:
        reader: The chain.
        sites: The sites with their nodes.
        height: The round whose model the results are about, or 0 for the first model.

    Raises:
        VerificationError: If a block is not certified.
    """
    blocks = read_bodies(reader)
    model = f"the model of round {height}" if height else "the model from before the first round"
    sentences = [
        f"The model was trained by federated learning with FLoBC, in {show_count(reader.height, 'round')}.",
        *describe_last_settings(reader),
        f"The results are those of {model}, which was chosen by the loss on the validation rows.",
    ]

    def count_rounds_with(reason: Reason) -> int:
        return sum(any(decision.reason is reason for decision in block.body.decisions) for block in blocks)

    if num_short_rounds := count_rounds_with(Reason.TOO_FEW):
        sentences.append(
            f"The model took no step in {show_count(num_short_rounds, 'round')}, because fewer updates than the "
            "agreed minimum were usable."
        )
    if num_masked_rounds := count_rounds_with(Reason.NOT_UNMASKED):
        sentences.append(
            f"The model took no step in {show_count(num_masked_rounds, 'round')}, whose sum could not be unmasked."
        )
    if len(blocks) < reader.height:
        sentences.append(f"Who took part is known for only {show_count(len(blocks), 'round')}; the others were pruned.")

    table = read_site_table(reader, sites, reader.height)
    findings = {row.site: (row.remark,) for row in (table.rows if table else ()) if row.remark}
    remarks = {site.name: list_site_remarks(blocks, site) + findings.get(site.name, ()) for site in sites}
    warning = table.describe_neglected() if table else ""
    return TrainingAccount(tuple(sentences), remarks, (warning,) if warning else ())


def describe_split(genesis: Genesis, schema: TableEncoding | None) -> list[str]:
    """Return how the data was divided into training, validation and test sets."""
    kind, _, rest = genesis.task.partition(":")
    if kind == SCRIPT:
        return ["The script divided the examples into training and validation sets."]
    if kind != PREFIX:
        return ["The task divided the examples into training, validation and test sets."]

    task = parse_data_name(rest)
    method = "at random within each class" if schema and schema.label.classes else "at random, stratified by outcome,"
    if column := task.split_by or (schema and schema.split_by):
        method = f"in the order of “{column}”, oldest first,"
    unit = "Patients" if task.group_by or (schema and schema.group_by) else "Rows"
    training, validation, test = map(show_percent, (task.shares.training, task.shares.validation, task.shares.test))

    # The second sentence is always included, because no signed record says whether a site had such files.
    return [
        f"{unit} were divided {method} into training ({training}), validation ({validation}) and test sets ({test}).",
        "Any validation or test set that came in its own files was kept.",
    ]


def describe_last_settings(reader: ChainReader) -> list[str]:
    """Return :func:`describe_settings` for a chain's last round, and whether it began with others."""
    last = reader.light_client.get_configuration(reader.height)
    sentences = describe_settings(last)
    if (last.params, last.training) != (reader.genesis.params, reader.genesis.training):
        sentences.append("These are the settings of the last round; earlier ones differed.")
    return sentences


def describe_settings(configuration: Configuration | Genesis) -> list[str]:
    """Return the methods' sentences about local training, scoring, aggregation and differential privacy."""
    params = configuration.params
    training = decode_train_settings(configuration.training)

    training_length = (
        show_count(training.steps, "step") if training.steps else show_count(training.epochs or 1, "epoch")
    )
    optimizer_text = "with the optimizer and schedule of the study's own code"
    if training.optimizer != OWN_OPTIMIZER:
        batches = "" if params.privacy.noise else f", batches of {training.batch_size}"
        optimizer_text = f"{_OPTIMIZERS[training.optimizer]}, learning rate {training.learning_rate:g}, "
        optimizer_text += f"{training.schedule} schedule{batches}"

    is_masked = get_protection(params) is MASKED
    scoring = (
        _MASKING_SENTENCE.format(params.sync.min_updates) if is_masked else _SCORING_SENTENCES[params.scoring.mode]
    )
    rule = _AGGREGATION_NAMES.get(params.aggregation.rule, f"the rule “{params.aggregation.rule}”")
    server_step = _SERVER_OPTIMIZERS.get(params.optimizer.name, f"with “{params.optimizer.name}”")

    privacy = "Training had no differential privacy."
    if params.privacy.noise:
        budget = decode_budget(configuration.training)
        epsilon = f", epsilon at most {budget:g} per row" if budget else ""
        privacy = (
            f"Training had differential privacy (delta {params.privacy.delta / PICO:g}{epsilon}), which does not "
            "cover the figures on this page."
        )

    return [
        f"In a round, each site trained for {training_length} ({optimizer_text}).",
        scoring,
        f"The accepted updates were combined by {rule} and applied {server_step}, and a quorum of validators certified "
        "each round.",
        privacy,
    ]
