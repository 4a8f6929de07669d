"""What a node and the first rank of its script tell each other, through files in a private folder.

Files also reach a job of a batch system on another machine, and need no port or password. The two sides take turns. A
message is written last and renamed into place, so the weights that belong to it are complete.
"""

from pathlib import Path
from typing import Literal

from pydantic import BaseModel, ConfigDict

from flobc.learning.frameworks.script.common_values import CommonValues
from flobc.learning.task_api.task import TensorInfo
from flobc.protocol.chain_metric import ChainMetric

FOLDER_VARIABLE = "FLOBC_SCRIPT_FOLDER"
LOCK = "lock"
"""The node holds a lock on this file as long as it needs the script."""
VECTOR = "vector"
"""The model in float32. A training overwrites it with its result."""
STOP = "stop"
"""While this file exists, a training ends after its current step."""
EXPORT = "export"
MODEL_FILE = "model.safetensors"


class Message(BaseModel):
    """A message is a file with the name of its class."""

    model_config = ConfigDict(frozen=True, ser_json_bytes="hex", val_json_bytes="hex", ser_json_inf_nan="constants")

    def send(self, folder: Path) -> None:
        """Write the message."""
        partial = folder / f"{type(self).__name__}.part"
        partial.write_text(self.model_dump_json(), encoding="utf-8")
        partial.rename(partial.with_suffix(""))


class Description(Message):
    """A script's first message. ``VECTOR`` then holds its own first model.

    Attributes:
        tensors: Those of ``ModelInfo``.
        embeddings: Those of ``ModelInfo``.
        files: Those of ``ModelInfo``.
        has_own_format: Whether its library's format also holds what the state dict lacks.
        shared: The digests of the classes, constants, buffers and outputs that other sites may have to share.
        uncompared: Why ``shared`` lacks some or all outputs, as a part of a sentence; otherwise empty.
        missing: This site's summaries of the common values that their file lacks.
        examples: The number of training examples.
        trained: Digests of the first training examples.
        held_out: Digests of the first validation examples of each rank.
        metric: The metric that the script names, if any.
        warnings: Sentences for the node's user.
    """

    tensors: tuple[TensorInfo, ...]
    embeddings: tuple[str, ...]
    files: tuple[tuple[str, bytes], ...]
    has_own_format: bool
    shared: dict[str, bytes]
    uncompared: str
    missing: CommonValues
    examples: int
    trained: list[str]
    held_out: list[list[str]]
    metric: ChainMetric | None
    warnings: tuple[str, ...]


class Request(Message):
    """What the script does next with the model in ``VECTOR``.

    ``reference`` is a validator's training, and ``recover`` repeats a trainer's. Both reset the optimizer's moments.
    After ``finish``, the script runs to its end, unless its loop takes another step.
    """

    action: Literal["train", "reference", "recover", "finish", "evaluate", "save_file", "save_folder"]
    steps: int = 0


class Reply(Message):
    """The end of a request.

    Attributes:
        steps: After a training: how many steps it has taken.
        learning_rate: After a training: the mean rate of its steps.
        has_run_copy: After an evaluation: whether it has called a copy of the model.
        figures: After an evaluation: its metrics by name, with ``loss``.
        examples: After an evaluation: the number of its examples.
        format_problem: After ``save_folder``: why the folder has only the weights, and not the library's format.
    """

    steps: int = 0
    learning_rate: float = 0
    has_run_copy: bool = False
    figures: dict[str, float] = {}
    examples: int = 0
    format_problem: str = ""


def is_present(path: Path) -> bool:
    """Return whether a file exists. This lists its folder, because network file systems cache missing names."""
    return path in path.parent.iterdir()


def receive[M: Message](kind: type[M], folder: Path) -> M | None:
    """Return and remove the message of this kind, or return None if there is none."""
    path = folder / kind.__name__
    if not is_present(path):
        return None

    message = kind.model_validate_json(path.read_bytes())
    path.unlink()
    return message


def choose_pause_s(waited_s: float) -> float:
    """Return the time until the next poll for a message. Polling adds a twentieth to a wait, and at most 0.1 s."""
    return min(0.1, 0.001 + waited_s / 20)
