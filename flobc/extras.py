"""Turn a missing optional package into one sentence with the command that installs it.

Modules import optional packages like any other. The ways into FLoBC (the command line, the services and the Python
API) run inside :func:`explaining_missing_extras`. Code that would notice a missing package only after it has written
files or started processes calls :func:`require_extras` first.
"""

import importlib.util
import shlex
import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from flobc.errors import MissingExtraError
from flobc.version import __version__

EXTRAS = {
    "torch": ("torch", "sklearn"),
    "data": ("pyarrow", "chardet", "dateutil", "python_calamine", "PIL", "pooch"),
    "services": (
        "grpc",
        "grpc_health",
        "grpc_reflection",
        "google.protobuf",
        "kafka",
        "crc32c",
        "authlib",
        "requests",
        "redis",
        "prometheus_client",
        "opentelemetry.sdk",
        "pydantic_settings",
    ),
    "explorer": ("jinja2", "markupsafe", "starlette", "uvicorn"),
    "kubernetes": ("kubernetes", "dateutil"),
    "operator": ("markdown_it", "matplotlib", "dateutil", "optuna", "scipy"),
    "results": ("jinja2", "scipy"),
    "flower": ("flwr",),
    "huggingface": ("transformers", "huggingface_hub", "peft", "timm"),
    "onnx": ("onnx", "onnxscript"),
    "provenance": ("model_signing", "OpenSSL"),
    "quantization": ("bitsandbytes",),
    "s3": ("boto3", "botocore", "dateutil"),
    "tracing": ("opentelemetry.exporter.otlp.proto.grpc",),
}
"""The modules that each extra of pyproject.toml installs."""


def has_extra(extra: str) -> bool:
    """Return whether all modules of an extra are installed. This does not load them."""
    return all(map(_is_installed, EXTRAS[extra]))


def require_extras(*extras: str) -> None:
    """Check that extras are installed.

    Raises:
        MissingExtraError: If one is missing. The message names all that are.
    """
    missing = [extra for extra in extras if not has_extra(extra)]
    if missing:
        raise MissingExtraError(_describe(missing))


@contextmanager
def explaining_missing_extras() -> Iterator[None]:
    """Context manager and decorator: raise MissingExtraError if the import of an extra's module fails."""
    try:
        yield
    except ModuleNotFoundError as error:
        extra = _find_extra(error.name or "")
        if extra is None:
            raise
        raise MissingExtraError(_describe([extra])) from None


@contextmanager
def exiting_without_extras(program: str, *extras: str) -> Iterator[None]:
    """Exit with status 2 unless these pip extras of flobc are installed. A program imports its code in the block."""
    try:
        require_extras(*extras)
    except MissingExtraError as error:
        print(f"{program}: {error}", file=sys.stderr)
        raise SystemExit(2) from None
    yield


def _find_extra(missing: str) -> str | None:
    """Return the extra that would install a module. A wrong name inside an installed package has none."""
    for extra, modules in EXTRAS.items():
        for module in modules:
            is_related = f"{missing}.".startswith(f"{module}.") or module.startswith(f"{missing}.")
            if is_related and not _is_installed(module):
                return extra
    return None


def _is_installed(module: str) -> bool:
    try:
        return importlib.util.find_spec(module) is not None
    except ModuleNotFoundError:  # the parent of a dotted name is missing
        return False


def _describe(extras: Sequence[str]) -> str:
    names = " and ".join(map(repr, extras))
    needs = f"extra {names}, which is" if len(extras) == 1 else f"extras {names}, which are"
    return f"This needs FLoBC's {needs} not installed; {_describe_installation(*extras)}"


def _describe_installation(*extras: str) -> str:
    """Return the end of a sentence that says how to add extras to this installation."""
    suffix = f"[{','.join(extras)}]"
    folder = Path(__file__).parent.parent
    if any(folder.glob("flobc-*.dist-info")):
        # The installed package meets this requirement, wherever it came from. So only the extras are downloaded.
        return f"run: {_describe_command(f'flobc{suffix}=={__version__}')}"
    if (folder / "pyproject.toml").is_file():
        return f"run: {_describe_command('-e', f'{folder}{suffix}')}"
    return "use a container image with these packages (`flobc docs task-image add-packages`)"


def _describe_command(*arguments: str) -> str:
    """Return the shell command that installs packages into the environment of this process."""
    if _is_installed("pip"):
        return shlex.join([sys.executable, "-m", "pip", "install", *arguments])
    if shutil.which("uv"):  # environments made by uv have no pip
        return shlex.join(["uv", "pip", "install", "-p", sys.executable, *arguments])
    return shlex.join(["pip", "--python", sys.executable, "install", *arguments])
