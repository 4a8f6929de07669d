"""Write the forms of a model that other programs serve. They lie beside its folder, which holds only proven weights."""

from collections.abc import Mapping
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any

from flobc.errors import UsageError
from flobc.extras import require_extras
from flobc.learning.data.task_uri import is_pretrained


@dataclass(frozen=True)
class ServedForms:
    """Which forms the user wants: an ONNX file, and an MLflow model."""

    onnx: bool = False
    mlflow: bool = False

    def list_paths(self, folder: Path) -> dict[str, Path]:
        """Return the path of each wanted form, by its name."""
        endings = {"onnx": ".onnx" * self.onnx, "mlflow": "-mlflow" * self.mlflow}
        return {name: folder.with_name(folder.name + ending) for name, ending in endings.items() if ending}

    def validate(self, folder: Path, encoding: Mapping[str, Any] | None) -> None:
        """Check that the forms can be written for a model with this encoding, before anything is written.

        Raises:
            UsageError: They cannot.
        """
        paths = self.list_paths(folder)
        if paths and encoding is None:
            raise UsageError(
                f"--{min(paths)} needs a model that was trained with --data, and its encoding; name its run or its "
                "exported folder. For a model with code, load the exported tensors into it, and convert that."
            )
        if self.onnx and is_pretrained((encoding or {}).get("model", "")):
            raise UsageError(
                "ONNX cannot hold a pretrained model's tokenizer or image processor; use --mlflow, or serve the folder "
                "with a program that loads those of transformers."
            )

        if self.onnx:
            require_extras("onnx")
        if self.mlflow and not any(metadata.distributions(name="flobc")):  # as in the container images
            raise UsageError("--mlflow lists FLoBC's requirements, so it needs a FLoBC that pip has installed.")
        for path in paths.values():
            if path.exists():
                raise UsageError(f"{path} exists already and is never overwritten; choose another --out.")

    def write(self, folder: Path) -> None:
        """Write the forms of the exported model in ``folder``."""
        from flobc.model_export.loaded_model import load_model  # noqa: PLC0415 - other exports need no extra

        paths = self.list_paths(folder)
        if not paths:
            return
        model = load_model(folder)
        if self.onnx:
            from flobc.model_export.onnx_model import write_onnx  # noqa: PLC0415

            write_onnx(model, folder, paths["onnx"])
        if self.mlflow:
            from flobc.model_export.mlflow_model import write_mlflow  # noqa: PLC0415

            write_mlflow(model, folder, paths["mlflow"])
