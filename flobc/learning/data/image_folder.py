"""List the images of a folder, without reading them. This needs no library for images."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

ENDINGS = frozenset({".png", ".jpg", ".jpeg", ".bmp", ".gif", ".tif", ".tiff", ".webp", ".pgm", ".ppm"})
PARTS = {"train": "train", "test": "test", "val": "validation", "valid": "validation", "validation": "validation"}
"""Usual names of the parts of a data set."""


@dataclass(frozen=True)
class ImageFile:
    """An image, which is a file on disk or in memory, with its class. ``part`` is a key of ``PARTS``, or anything."""

    source: Path | bytes
    name: str
    label: str
    part: str = "train"


def list_folder(folder: Path) -> list[ImageFile]:
    """Return the images in a folder that has one folder per class. Hidden files and other files are left out.

    Above the classes, there may be folders such as ``train`` and ``test``.
    """
    parts = [each for each in _list_folders(folder) if each.name.lower() in PARTS]
    if "train" not in {each.name.lower() for each in parts}:
        parts = [folder]
    return [
        ImageFile(file, str(file), by_class.name, part.name.lower() if part is not folder else "train")
        for part in parts
        for by_class in _list_folders(part)
        for file in sorted(by_class.rglob("*"))
        if is_picture(file)
    ]


def is_picture(path: Path) -> bool:
    """Return whether a file is an image, by the ending of its name. Hidden files are not."""
    return path.suffix.lower() in ENDINGS and not path.name.startswith(".")


def _list_folders(folder: Path) -> list[Path]:
    return sorted(each for each in folder.iterdir() if each.is_dir() and not each.name.startswith("."))
