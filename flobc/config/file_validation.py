"""Read scenario, experiment and plan files into pydantic models, and turn pydantic's errors into one sentence.

A field gets the notation of the command line with ``parsed``::

    class Network(FileModel):
        retry: Annotated[int, parsed(duration())] = 500    # a file says ``retry: 0.5s``
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, get_args, get_origin

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    ValidationError,
    ValidationInfo,
    create_model,
    model_validator,
)

from flobc.config.value_types import MAX_CHARACTERS, ValueType
from flobc.config.yaml_loader import Node, SourceFile, build_data, join_path
from flobc.errors import UsageError
from flobc.text.did_you_mean import suggest

_MAX_LISTED_KEYS = 20
"""Only sections of parameters have more keys than this. Error messages do not list them."""


class _InvalidKey(ValueError):
    """An error about one key of the map that is being validated."""

    def __init__(self, key: str, sentence: str) -> None:
        super().__init__(sentence)
        self.key = key


class FileModel(BaseModel):
    """A map in a file. A validator raises ValueError with the words that follow the key, such as "must be ..."."""

    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True)

    @model_validator(mode="before")
    @classmethod
    def _check_keys(cls, data: Any, info: ValidationInfo) -> Any:
        """Check the shape of a file's map, because pydantic's own errors do not tell what is allowed instead."""
        if info.context is None:  # data from a file always has a context, so a program is building the model
            return data

        annotations = {str(item.validation_alias or name): item.annotation for name, item in cls.model_fields.items()}
        allowed_keys = ", ".join(annotations)
        if len(annotations) > _MAX_LISTED_KEYS:
            allowed_keys = f"listed in {info.context['page']} and `flobc docs parameters`"

        if not isinstance(data, dict):
            raise ValueError(f"must be a map of keys, which are {allowed_keys}.")

        for key, value in data.items():
            if key not in annotations:
                raise _InvalidKey(key, f"is not a known key{suggest(key, annotations)} The keys are {allowed_keys}.")
            if get_origin(annotations[key]) is tuple and not isinstance(value, list):
                item = get_args(annotations[key])[0]
                is_map = isinstance(item, type) and issubclass(item, FileModel)
                raise _InvalidKey(key, f"must be a list of {'maps' if is_map else 'values'}.")
        return data

    def list_given(self) -> dict[str, Any]:
        """Return the values that were given, without the defaults."""
        return {name: value for name, value in self if name in self.model_fields_set}


def read_model[Model: FileModel](model: type[Model], source: SourceFile, root: Node) -> Model:
    """Return the content of a file as a validated model.

    Args:
        model: The class of the file's top-level map.
        source: The file, as ``parse_document`` returns it. The line of each key is recorded in it.
        root: The file's root node, which the caller may have merged with others.

    Raises:
        UsageError: If the content is invalid. It names file, line and key of the first error.
    """
    try:
        return model.model_validate(build_data(source, root), context={"page": source.page})
    except ValidationError as errors:
        raise _translate(source, errors) from errors


def _translate(source: SourceFile, errors: ValidationError) -> UsageError:
    """Return pydantic's first error as a UsageError that names the file, the line and the key."""
    error = errors.errors()[0]
    location = error["loc"]
    cause = error.get("ctx", {}).get("error")

    if error["type"] == "missing":
        return source.build_error(_to_path(location[:-1]), f"lacks the key {location[-1]}; add it.")
    if error["type"] == "dict_type":
        return source.build_error(_to_path(location), "must be a map of keys.")
    if isinstance(cause, _InvalidKey):
        return source.build_error(join_path(_to_path(location), cause.key), str(cause))
    return source.build_error(_to_path(location), f"is invalid: {error['msg']}." if cause is None else str(cause))


def _to_path(location: Sequence[int | str]) -> str:
    return ".".join(map(str, location))


def parsed(kind: ValueType) -> BeforeValidator:
    """Return the annotation of a field whose text ``kind`` parses."""
    return BeforeValidator(lambda value: parse_value(kind, value))


def parse_value(kind: ValueType, value: object) -> Any:
    """Parse the text of a file's value. Numbers that a program gives stay as they are.

    Raises:
        ValueError: If it is not of this kind. The message is written to follow the key.
    """
    if not isinstance(value, str | list | dict):
        return value

    text = require_text(value, kind.expected)
    if len(text) > MAX_CHARACTERS:
        raise ValueError(f"must be {kind.expected}, not {text[:MAX_CHARACTERS]}...")

    try:
        return kind.read("", text)  # with an empty name, because the caller puts the key before the message
    except UsageError as error:
        sentence = str(error).lstrip()
        raise ValueError(sentence if sentence.startswith("must be ") else f"cannot be {text!r}: {sentence}") from error


def require_text(value: object, expected: str) -> str:
    """Return a file's value as text.

    Raises:
        ValueError: If it is a map, a list or empty. The message says that it must be ``expected``.
    """
    if isinstance(value, list | dict):
        raise ValueError(f"must be {expected}, not {'a list' if isinstance(value, list) else 'a map'}.")
    if value == "":
        raise ValueError(f"must be {expected}, but nothing is given.")
    return str(value)


def build_model(name: str, kinds: Mapping[str, ValueType]) -> type[FileModel]:
    """Return a model with an optional key for each of ``kinds``. It is for parameters, which are declared elsewhere."""
    fields: dict[str, Any] = {key: (Annotated[Any, parsed(kind)], None) for key, kind in kinds.items()}
    return create_model(name, __base__=FileModel, **fields)
