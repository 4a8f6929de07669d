"""List the images of a folder and check how they are arranged, without reading them. This needs no image library."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from flobc.errors import DataError

ENDINGS = frozenset(
    {".png", ".jpg", ".jpeg", ".jpe", ".jfif", ".bmp", ".gif", ".tif", ".tiff", ".webp", ".avif", ".pgm", ".ppm"}
)
PARTS = {
    **dict.fromkeys(("train", "training"), "train"),
    **dict.fromkeys(("val", "valid", "validation"), "validation"),
    **dict.fromkeys(("test", "testing"), "test"),
}
"""Usual names of the parts of a data set."""
BY_FOLDER = "folder"
"""The value of ``--partition-by`` which says that the outermost folders are sites."""
_DESCRIPTIONS = frozenset({"", ".txt", ".md", ".pdf", ".json", ".jsonl", ".csv", ".xml", ".yaml", ".db", ".ini"})
"""Endings of files that often lie beside images, and that no user expects a classifier to read."""


@dataclass(frozen=True)
class ImageFile:
    """An image, which is a file on disk or in memory, with its class. ``part`` is a key of ``PARTS``, or anything."""

    source: Path | bytes
    name: str
    label: str
    part: str = "train"
    site: str = ""


def list_folder(folder: Path, partition_by: str = "") -> list[ImageFile]:
    """Return the images in a folder that has one folder per class. Hidden files and other files are left out.

    Args:
        folder: The folder. Above the classes, it may have folders such as ``train`` and ``test``.
        partition_by: ``folder`` if each site has its own such folder inside, and otherwise empty.

    Raises:
        DataError: ``partition_by`` has another value, or a site has no class with images.
    """
    if not partition_by:
        return list(_list_by_class(folder))
    if partition_by != BY_FOLDER:
        raise DataError(
            f"{folder.name} is not a table, so it has no column {partition_by!r}; if each site has its own folder, "
            f"use --partition-by {BY_FOLDER}."
        )

    all_images = []
    for site in _list_folders(folder):
        images = [replace(image, site=site.name) for image in _list_by_class(site)]
        if not images:
            raise DataError(f"The site {site} has no folder of images for each class; leave out --partition-by.")
        all_images += images
    return all_images


def _list_by_class(folder: Path) -> Iterator[ImageFile]:
    for part_folder, part in _find_parts(folder).items():
        for class_folder in _list_folders(part_folder):
            for file in sorted(class_folder.rglob("*")):
                if is_picture(file) and _is_visible(file, class_folder):
                    yield ImageFile(file, str(file), label=class_folder.name, part=part)


def _find_parts(folder: Path) -> dict[Path, str]:
    """Return the folders that hold the folders of the classes, each with the part that it is."""
    parts = {}
    for subfolder in _list_folders(folder):
        named_parts = {PARTS[word] for word in re.findall("[a-z]+", subfolder.name.lower()) if word in PARTS}
        if len(named_parts) == 1:
            parts[subfolder] = named_parts.pop()

    # A single folder named "train" without subfolders is a class, such as trains among other vehicles.
    is_class = len(parts) == 1 and not _list_folders(*parts)
    return parts if "train" in parts.values() and not is_class else {folder: "train"}


def require_same_classes(images: Sequence[ImageFile]) -> None:
    """Check that no class is spelt in two ways, or lacks images for training.

    Raises:
        DataError: A class has two spellings, or occurs only in validation or test.
    """
    first_image_by_class = {image.label: image for image in reversed(images)}
    places = defaultdict(set)
    for image in images:
        places[image.label].add((image.site, image.part))

    spellings: dict[str, ImageFile] = {}
    for label, image in sorted(first_image_by_class.items()):
        other = spellings.setdefault(re.sub("[ _-]", "", label.casefold()), image)
        if places[label].isdisjoint(places[other.label]):  # within one folder, a and A are meant as two classes
            raise DataError(
                f"The image {image.name} has the class {label!r}, but {other.name} has {other.label!r}; use one "
                "spelling."
            )

    trained_classes = sorted({image.label for image in images if PARTS.get(image.part, "train") == "train"})
    untrained_classes = first_image_by_class.keys() - set(trained_classes)
    if untrained_classes:
        label = min(untrained_classes)
        raise DataError(
            f"The image {first_image_by_class[label].name} has the class {label!r}, but the training data has only "
            f"{', '.join(trained_classes[:10])}; use the same classes in all parts."
        )


def list_image_warnings(folder: Path, listed: Sequence[ImageFile]) -> list[str]:
    """Return warnings about files of ``folder`` that are not ``listed``, and about classes that look like sites."""
    return [*_describe_unread_files(folder, listed), *_describe_site_like_classes(folder, listed)]


def _describe_unread_files(folder: Path, images: Sequence[ImageFile]) -> Iterator[str]:
    """Yield warnings about files that are not read: images outside the folders of the classes, and other formats."""
    read_files = {image.source for image in images}
    left_out = [
        file
        for file in sorted(folder.rglob("*"))
        if file not in read_files and file.suffix.lower() not in _DESCRIPTIONS and _is_visible(file, folder)
    ]

    files_by_reason = {
        "only images in the folders of the classes are read": [file for file in left_out if is_picture(file)],
        "FLoBC cannot read that format; convert them to PNG": [file for file in left_out if not is_picture(file)],
    }
    for reason, files in files_by_reason.items():
        if files:
            yield f"{len(files)} of the files are left out, such as {files[0]}, because {reason}."


def _describe_site_like_classes(folder: Path, images: Sequence[ImageFile]) -> Iterator[str]:
    """Yield a warning if the folders of several classes have subfolders of the same names, as folders of sites do."""
    classes = sorted({image.label for image in images})
    subfolder_counts: Counter[str] = Counter()
    for name in classes:
        if (folder / name).is_dir():
            subfolder_counts.update(subfolder.name for subfolder in _list_folders(folder / name))

    shared_names = [name for name, count in subfolder_counts.items() if count > 1]
    if len(shared_names) > 1 and not any(image.site for image in images):
        yield (
            f"The model learns to tell {', '.join(classes[:3])} apart, but several of these folders hold the folders "
            f"{', '.join(shared_names[:3])}. If the outer folders are sites and not classes, add --partition-by "
            f"{BY_FOLDER}."
        )


def is_picture(path: Path) -> bool:
    """Return whether a file is an image, by the ending of its name. Hidden files are not."""
    return path.suffix.lower() in ENDINGS and not path.name.startswith(".")


def _is_visible(file: Path, folder: Path) -> bool:
    return not file.is_dir() and not any(part.startswith(".") for part in file.relative_to(folder).parts)


def list_visible(folder: Path) -> list[Path]:
    """Return the files and folders in a folder that are not hidden, sorted by name."""
    return sorted(each for each in folder.iterdir() if not each.name.startswith("."))


def _list_folders(folder: Path) -> list[Path]:
    return [each for each in list_visible(folder) if each.is_dir()]
