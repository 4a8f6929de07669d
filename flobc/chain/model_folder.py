"""The files of an exported model's folder, and of a study's folder around it."""

from pathlib import Path

FORMAT = "flobc-model"
MANIFEST = "flobc.json"
VECTOR = "flobc.vector"
BLOCKS = "flobc.blocks"
CARD = "README.md"
GENESIS = "genesis"
CHAIN = "chain.flobc.zip"
TENSOR_SUFFIX = ".safetensors"
MODEL = "model"
REPORTS = "reports"
FOLDS = "studies"
PAGE = "results.html"
RESULTS_MANIFEST = "flobc-results.json"


def is_model_folder(path: Path) -> bool:
    """Return whether a folder has any file of a model's proof. No further file makes it another kind (CHAIN-41)."""
    return any((path / name).exists() for name in (MANIFEST, VECTOR, BLOCKS))


def is_exported_model(path: Path) -> bool:
    """Return whether a path is what ``flobc model export`` writes, and not a chain."""
    return path.suffix == TENSOR_SUFFIX or is_model_folder(path)


def is_study_folder(path: Path) -> bool:
    """Return whether ``flobc study export`` has written this folder, for a study or for a series."""
    if (path / RESULTS_MANIFEST).is_file():
        return True

    # A model's folder has the study's proof too, but beside a genesis.
    folders = (path, *path.glob(f"{FOLDS}/*"))
    return any((folder / "study.json").is_file() and not (folder / GENESIS).exists() for folder in folders)
