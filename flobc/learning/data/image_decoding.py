"""Read images of any size and colour mode as arrays."""

import io
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageOps, UnidentifiedImageError

from flobc.errors import DataError

Pixels = npt.NDArray[np.float32]

_GREY = frozenset({"1", "L", "LA", "I", "I;16", "I;16B", "F"})


def open_picture(source: Path | bytes, name: str) -> Image.Image:
    """Return an image, turned as its camera recorded.

    Raises:
        DataError: The file is damaged. The message calls it ``name``.
    """
    with _opened(source, name) as image:
        image.load()
        turned = ImageOps.exif_transpose(image)
    return _narrow(turned, name) if turned.mode.startswith(("I", "F")) else turned


def _narrow(picture: Image.Image, name: str) -> Image.Image:
    """Return a grey image of 16-bit or real numbers with 8 bits. Pillow would cut the values off, not scale them."""
    values = np.asarray(picture, dtype=np.float32)
    lowest, highest = values.min(), values.max()
    if picture.mode != "F":
        white = 65_535
    elif highest <= 1:
        white = 1
    else:
        white = 255

    if not 0 <= lowest <= highest <= white:
        raise DataError(
            f"The image {name} has values from {lowest:g} to {highest:g}, so it is unclear which are black and white; "
            "save it with 8 or 16 bits, or with values from 0 to 1."
        )
    return Image.fromarray((values * (255 / white)).round().astype(np.uint8))


def read_contents(source: Path | bytes, name: str) -> bytes:
    """Return the bytes of an image's file.

    Raises:
        DataError: The file cannot be read. The message calls it ``name``.
    """
    with _explained(name):
        return source.read_bytes() if isinstance(source, Path) else source


@contextmanager
def _opened(source: Path | bytes, name: str) -> Iterator[Image.Image]:
    with _explained(name), Image.open(source if isinstance(source, Path) else io.BytesIO(source)) as image:
        yield image


@contextmanager
def _explained(name: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError, SyntaxError, Image.DecompressionBombError) as error:
        reason = "its format is unknown" if isinstance(error, UnidentifiedImageError) else error
        raise DataError(f"Cannot read the image {name} ({reason}); repair or remove it.") from error


@dataclass(frozen=True)
class ImageHeader:
    """What a file says about its image. ``size`` is width and height in pixels, and ``mode`` is Pillow's."""

    size: tuple[int, int]
    mode: str
    has_frames: bool

    @property
    def is_coloured(self) -> bool:
        """Whether the image can have colours."""
        return self.mode not in _GREY


def measure(source: Path | bytes, name: str) -> ImageHeader:
    """Return an image's header, without decoding it.

    Raises:
        DataError: The file is damaged. The message calls it ``name``.
    """
    with _opened(source, name) as image:
        return ImageHeader(image.size, image.mode, getattr(image, "is_animated", False))


def describe_changes(images: Sequence[ImageHeader], shape: Sequence[int]) -> list[str]:
    """Return a note on how many images lose something when they get the ``shape`` (channels, height, width)."""
    channels, height, width = shape[-3:]
    counts = {
        f"scaled down to {width}x{height} pixels": sum(min(image.size) > min(width, height) for image in images),
        "cut or stretched to fit": sum(image.size[0] * height != image.size[1] * width for image in images),
        "reduced to 8 bits": sum(image.mode.startswith(("I", "F")) for image in images),
        "turned grey": sum(image.is_coloured and channels == 1 for image in images),
        "cut to their first frame": sum(image.has_frames for image in images),
    }

    changes = ", ".join(f"{count} {change}" for change, count in counts.items() if count)
    return [f"changed images: {changes}"] if changes else []


def flatten(picture: Image.Image, channels: int) -> Image.Image:
    """Return an image with 8 bits for each of 1 or 3 channels. Transparent parts become white."""
    if picture.has_transparency_data:
        picture = picture.convert("RGBA")
        picture = Image.alpha_composite(Image.new("RGBA", picture.size, "white"), picture)
    return picture.convert("L" if channels == 1 else "RGB")


def read_pixels(picture: Image.Image, size: int, channels: int) -> Pixels:
    """Return an image's middle square, scaled to the shape (channels, size, size), with values from 0 to 1."""
    fitted = ImageOps.fit(flatten(picture, channels), (size, size))
    pixels = np.asarray(fitted, dtype=np.float32).reshape(size, size, channels) / np.float32(255)
    return np.ascontiguousarray(pixels.transpose(2, 0, 1))


def choose_size(sides: Sequence[int], maximum: int) -> int:
    """Return a common size for images: the median of their shorter sides, at most ``maximum``, a multiple of 8."""
    return max(8, min(int(np.median(sides)), maximum) // 8 * 8)
