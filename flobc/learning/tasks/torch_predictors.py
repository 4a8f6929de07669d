"""Predict images, arrays and the answers of chats."""

import io
import logging
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.array_loading import standardise_arrays
from flobc.learning.data.chats import parse_chat, parse_chat_lines, read_chats
from flobc.learning.data.data_files import list_chat_files
from flobc.learning.data.image_folder import ImageFile, is_picture, list_image_warnings
from flobc.learning.tasks.chat_tuning import ExportedChatModel
from flobc.learning.tasks.exported_model import ExportedModel
from flobc.learning.tasks.predictions import STANDARD_INPUT, Predictions, Target

logger = logging.getLogger(__name__)

_CHANNELS = ((), (3,), (4,))


class ImagePredictor:
    """Predicts the classes of images with a ``model`` that was trained on image files."""

    def __init__(self, model: ExportedModel, target: Target) -> None:
        self._model = model
        self._target = target

    def predict_values(self, inputs: Any) -> Predictions:
        """Predict one image or a list. Each is a path, a file's bytes, a Pillow image, or an array of uint8."""
        is_several = isinstance(inputs, list | tuple) or getattr(inputs, "ndim", 0) == 4
        images = [_convert_image(each, number) for number, each in enumerate(inputs if is_several else [inputs], 1)]
        if not images:
            return self._target.decode(np.empty((0, len(self._target.classes)), np.float32))
        return self._target.decode(self._model.score_pictures(images).numpy())

    def predict_source(self, source: Path | BinaryIO) -> Iterator[Predictions]:
        """Yield the predictions for an image, or for all images below a folder."""
        if not isinstance(source, Path):
            images = [ImageFile(source.read(), STANDARD_INPUT, label="")]
            names = [STANDARD_INPUT]
        else:
            files = sorted(filter(is_picture, source.rglob("*"))) if source.is_dir() else [source]
            if not files:
                raise DataError(f"{source} holds no image, but the model was trained on images; check both paths.")
            images = [ImageFile(file, str(file), label="") for file in files]
            names = [str(file.relative_to(source) if source.is_dir() else file.name) for file in files]
            for warning in list_image_warnings(source, images):
                logger.warning("%s", warning)
        yield self._target.decode(self._model.score_pictures(images).numpy(), {"file": names})


def _convert_image(image: Any, number: int) -> ImageFile:
    """Return an image as a file, so that it is turned, scaled and checked like those of the training."""
    from PIL import Image, ImageOps  # noqa: PLC0415 - arrays and chats do not need Pillow

    name = f"number {number}"
    if isinstance(image, str | Path):
        return ImageFile(Path(image), str(image), label="")
    if isinstance(image, bytes):
        return ImageFile(image, name, label="")

    if isinstance(image, np.ndarray) and image.dtype == np.uint8 and image.ndim > 1 and image.shape[2:] in _CHANNELS:
        image = Image.fromarray(image)
    if not isinstance(image, Image.Image):
        raise DataError(
            f"Input {name} is no image; give a path, a file's bytes, a Pillow image, or an array of uint8 with the "
            "shape (height, width) or (height, width, 3)."
        )
    file = io.BytesIO()
    if image.has_transparency_data:
        ImageOps.exif_transpose(image).save(file, "PNG")
    else:  # TIFF holds every other colour mode without loss
        ImageOps.exif_transpose(image).save(file, "TIFF", compression="raw")
    return ImageFile(file.getvalue(), name, label="")


class ArrayPredictor:
    """Predicts with a ``model`` that was trained on ``.npz`` files."""

    def __init__(self, model: ExportedModel, target: Target) -> None:
        self._model = model
        self._target = target

    def predict_values(self, inputs: Any) -> Predictions:
        """Predict an array with one example in each row, shaped like the features of the training."""
        shape = tuple(self._model.encoding["shape"])
        values = np.asarray(inputs)
        if values.ndim == 3:  # images without channels
            values = values[:, None]
        if values.shape[1:] != shape or not len(values) or values.dtype.kind not in "biuf":
            raise DataError(f"The model needs numbers of shape {('N', *shape)}, not {values.dtype} of {values.shape}.")
        if not np.isfinite(values).all():
            raise DataError("The array has numbers that are not finite; fill them in.")
        return self._target.decode(self._model.score_rows(standardise_arrays(values, self._model.encoding)).numpy())

    def predict_source(self, source: Path | BinaryIO) -> Iterator[Predictions]:
        """Refuse files."""
        raise DataError("The model was trained on arrays, not on image files; give it an array with flobc.load_model.")


class ChatPredictor:
    """Answers the last question of each chat with the model in a ``folder``."""

    def __init__(self, folder: Path) -> None:
        self._model = ExportedChatModel(folder)

    def predict_values(self, inputs: Any) -> Predictions:
        """Answer one chat or a list. Each is a question, a list of messages, or a dictionary like a line of a file."""
        is_one = isinstance(inputs, str | Mapping) or not isinstance(inputs, Sequence) or _are_messages(inputs)
        answers = []
        for number, chat in enumerate([inputs] if is_one else inputs, 1):
            messages = [{"role": "user", "content": chat}] if isinstance(chat, str) else chat
            record = chat if isinstance(chat, Mapping) else {"messages": messages}
            answers.append(self._model.answer(parse_chat(record, f"Chat {number}", needs_answer=False)))
        return Predictions("answer", np.array(answers, object))

    def predict_source(self, source: Path | BinaryIO) -> Iterator[Predictions]:
        """Yield the answer to each line of JSON."""
        if isinstance(source, Path):
            lines = iter(read_chats(list_chat_files(source) or [source], needs_answer=False))
        else:
            lines = parse_chat_lines(source, Path(STANDARD_INPUT), needs_answer=False)
        for line in lines:
            question = str(line.chat.question[-1].get("content"))
            yield Predictions("answer", np.array([self._model.answer(line.chat)], object), {}, {"question": [question]})


def _are_messages(items: Sequence[Any]) -> bool:
    return bool(items) and all(isinstance(item, Mapping) and "role" in item for item in items)
