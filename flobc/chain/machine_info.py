"""Describe the machine and the versions of packages with which a result was computed."""

import os
import platform
from importlib import metadata
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.version import __version__

_MAX_BYTES = 1 << 20
_NOT_INSTALLED = "not installed"
_PACKAGES = ("numpy", "numba", "torch")
_PACKAGES_OF_TASKS = ("scikit-learn", "transformers", "jax", "tensorflow", "flwr")
_CPU_INFO = Path("/proc/cpuinfo")
"""On Linux, this file contains the name of the processor's model. Python and psutil cannot report it."""


def describe_machine() -> str:
    """Return a description of this machine: processor, number of cores, system, and versions of numeric libraries."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else (os.cpu_count() or 0)

    versions = []
    for name in _PACKAGES + _PACKAGES_OF_TASKS:
        version = find_version(name)
        if name in _PACKAGES or version != _NOT_INSTALLED:
            versions.append(f"{name} {version}")

    return (
        f"{find_processor()}, {cores} cores, {platform.system()} {platform.machine()}, "
        f"Python {platform.python_version()}, {', '.join(versions)}, FLoBC {__version__} (protocol {PROTOCOL_VERSION})"
    )


def find_processor() -> str:
    """Return the processor's name. On Linux it includes family and model, because results can differ between them."""
    data = read_regular(_CPU_INFO, _MAX_BYTES) if _CPU_INFO.exists() else None
    fields: dict[str, str] = {}
    for line in (data or b"").decode(errors="replace").splitlines():
        name, _, value = line.partition(":")
        fields.setdefault(name.strip(), value.strip())

    if "model name" not in fields:
        return platform.processor() or platform.machine()
    if "cpu family" in fields and "model" in fields:
        return f"{fields['model name']} (family {fields['cpu family']}, model {fields['model']})"
    return fields["model name"]


def find_version(package: str) -> str:
    """Return an installed package's version, or "not installed"."""
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return _NOT_INSTALLED
