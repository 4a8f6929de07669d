"""Write an exported model as an MLflow model, and load it for MLflow.

The folder has MLflow's documented format ``python_function``, so writing it needs no MLflow. It holds the verified
folder and FLoBC's source. A server therefore reads raw rows exactly as ``load_model`` does, and never asks a package
index for a package called flobc, which anyone could publish.
"""

import json
import platform
import shutil
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from importlib import metadata
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement

from flobc.config.yaml_loader import write_data
from flobc.learning.data.chats import CHATS
from flobc.learning.data.party_files import new_directory
from flobc.learning.data.table_encoding import FORMAT, read_encoding
from flobc.learning.data.task_uri import is_pretrained, parse_tuning
from flobc.learning.data.typed_tables import is_nan
from flobc.learning.tasks.predictions import read_target
from flobc.model_export.loaded_model import Model, describe_origin, load_model

_PACKAGE = Path(__file__).resolve().parents[1]
_DATA = "data/model"
_IMAGE = "image"


def write_mlflow(model: Model, folder: Path, out: Path) -> None:
    """Write the ``model`` that was loaded from ``folder`` to a new directory.

    Raises:
        UsageError: It exists.
        DataError: It cannot be written.
    """
    python = platform.python_version()
    requirements = ["mlflow", *list_requirements(_choose_extras(model.encoding))]
    flavor = {
        "loader_module": __name__,
        "code": "code",
        "data": _DATA,
        "env": {"conda": "conda.yaml", "virtualenv": "python_env.yaml"},
        "python_version": python,
    }
    properties: dict[str, Any] = describe_origin(model) | {"classes": list(model.classes)}
    if model.threshold is not None:
        properties["threshold"] = asdict(model.threshold)
    documents = {
        "MLmodel": {"flavors": {"python_function": flavor}, "metadata": properties, "signature": _describe(model)},
        "python_env.yaml": {"python": python, "build_dependencies": ["pip"], "dependencies": ["-r requirements.txt"]},
        "conda.yaml": {"channels": ["conda-forge"], "dependencies": [f"python={python}", "pip", {"pip": requirements}]},
    }

    with new_directory(out) as temporary:
        shutil.copytree(folder, temporary / _DATA)
        for source in _PACKAGE.rglob("*.py"):
            if "package_data" not in (relative := source.relative_to(_PACKAGE.parent)).parts:
                (temporary / "code" / relative).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(source, temporary / "code" / relative)
        for name, data in documents.items():
            (temporary / name).write_text(write_data(data), encoding="utf-8")
        (temporary / "requirements.txt").write_text("".join(f"{line}\n" for line in requirements))


def _choose_extras(encoding: Mapping[str, Any]) -> list[str]:
    if encoding["format"] == CHATS and parse_tuning(encoding["tune"]).base == "4bit":
        return ["quantization"]
    if encoding["format"] == CHATS or is_pretrained(encoding["model"]):
        return ["huggingface"]
    return ["data"] if encoding["format"] == FORMAT else ["data", "torch"]


def list_requirements(extras: list[str]) -> list[str]:
    """Return what FLoBC needs with these extras. The versions are ranges, because MLflow has limits of its own."""
    found = set()
    for requirement in map(Requirement, metadata.requires("flobc") or ()):
        if requirement.marker is None or any(requirement.marker.evaluate({"extra": extra}) for extra in extras):
            requirement.marker = None
            found.update(
                list_requirements(list(requirement.extras)) if requirement.name == "flobc" else [str(requirement)]
            )
    return sorted(found)


def _describe(model: Model) -> dict[str, str]:
    """Return the model's signature. A column has the type ``any``, because a number may be ``<10``, whole, or null."""
    encoding = model.encoding
    inputs: list[dict[str, Any]]
    if encoding["format"] == CHATS:
        inputs = [{"name": name, "type": "any", "required": False} for name in ("prompt", "messages")]
        return {"inputs": json.dumps(inputs), "outputs": json.dumps([{"name": "predicted answer", "type": "string"}])}

    if encoding["format"] == FORMAT:
        inputs = [{"name": name, "type": "any"} for name in read_encoding(encoding, "The model").inputs]
    elif encoding.get("pictures"):
        inputs = [{"name": _IMAGE, "type": "binary"}]
    else:
        inputs = [{"type": "tensor", "tensor-spec": {"dtype": "float64", "shape": [-1, *encoding["shape"]]}}]

    outputs = [{"name": f"predicted {read_target(encoding).name}", "type": "string" if model.classes else "double"}]
    outputs += [{"name": f"probability {name}", "type": "double"} for name in model.classes]
    return {"inputs": json.dumps(inputs), "outputs": json.dumps(outputs)}


@dataclass(frozen=True)
class _ServedModel:
    """What MLflow calls, with inputs that have the signature's form."""

    model: Model

    def predict(self, model_input: Any, params: Mapping[str, Any] | None = None) -> Any:
        import pandas  # noqa: PLC0415 - MLflow brings it

        inputs = model_input
        if self.model.encoding["format"] == CHATS:
            rows = model_input.to_dict("records")
            inputs = [{name: cell for name, cell in row.items() if not (cell is None or is_nan(cell))} for row in rows]
        elif self.model.encoding.get("pictures"):
            inputs = list(map(bytes, model_input[_IMAGE]))  # never a text, which would name a file of the server
        return pandas.DataFrame(self.model.predict(inputs).to_columns(), index=getattr(model_input, "index", None))


def _load_pyfunc(path: str) -> _ServedModel:
    """MLflow calls the function of this name in a model's ``loader_module``."""
    return _ServedModel(load_model(path))
