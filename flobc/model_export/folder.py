"""The files of an exported model's folder."""

from pathlib import Path

MANIFEST = "flobc.json"
VECTOR = "flobc.vector"
BLOCKS = "flobc.blocks"
GENESIS = "genesis"


def is_model_folder(path: Path) -> bool:
    """Return whether this is the folder of an exported model, even an incomplete one."""
    return (path / BLOCKS).is_file() or ((path / MANIFEST).is_file() and not (path / "blocks").is_dir())
