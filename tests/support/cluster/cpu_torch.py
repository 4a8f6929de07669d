"""A package index with torch for CPUs, for machines that cannot reach PyTorch's own index.

The ordinary wheel brings 4 GB of CUDA libraries, and copying those takes most of the time of a cluster test.
conda-forge builds torch for CPUs, but gets a release months after PyPI. This module packs its newest build as a wheel
of the wanted version, so that ``services/Dockerfile`` installs it with its default commands.
"""

import functools
import http.server
import re
import subprocess
import threading
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.cluster.binaries import get_cache, install_package

# A fixed port, because the address is part of the key under which Docker caches the layer.
_ADDRESS = ("127.0.0.1", 15002)
_VERSION = "2.10.0"
_BUILD = "cpu_generic_py314*"
_TAG = "cp314-cp314-linux_x86_64"


@contextmanager
def serve_index(version: str) -> Iterator[str]:
    """Serve the wheel on this machine, and yield the address of the index."""
    index = get_cache() / "torch-index"
    wheel = index / "torch" / f"torch-{version}+cpu-{_TAG}.whl"
    if not wheel.exists():
        _pack_wheel(install_package("pytorch", _VERSION, _BUILD), version, wheel)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=str(index))
    with http.server.ThreadingHTTPServer(_ADDRESS, handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield "http://{}:{}".format(*_ADDRESS)
        finally:
            server.shutdown()


def _pack_wheel(prefix: Path, version: str, wheel: Path) -> None:
    packages = prefix / "lib" / "python3.14" / "site-packages"
    files = {
        str(path.relative_to(packages)): path
        for name in ("torch", "torchgen", "functorch")
        for path in (packages / name).rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    # torch.compile needs the headers, which conda keeps outside the package
    headers = (path for name in ("ATen", "c10", "torch") for path in (prefix / "include" / name).rglob("*.h"))
    files |= {f"torch/{path.relative_to(prefix)}": path for path in headers}
    # torch's libraries look for their dependencies in their own folder
    files |= {f"torch/lib/{path.name}": path for path in _list_libraries(prefix)}

    installed_info = packages / f"torch-{_VERSION}.dist-info"
    wheel_info = f"torch-{version}+cpu.dist-info"
    metadata = (installed_info / "METADATA").read_text().replace(f"Version: {_VERSION}", f"Version: {version}+cpu")
    files[f"{wheel_info}/entry_points.txt"] = installed_info / "entry_points.txt"  # for torchrun

    wheel.parent.mkdir(parents=True, exist_ok=True)
    unfinished = wheel.with_suffix(".part")
    with zipfile.ZipFile(unfinished, "w", strict_timestamps=False) as archive:
        for name, path in files.items():
            archive.write(path, name)
        archive.writestr(f"{wheel_info}/METADATA", metadata)
        archive.writestr(f"{wheel_info}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: {_TAG}\n")
        archive.writestr(f"{wheel_info}/RECORD", "")
    unfinished.rename(wheel)


def _list_libraries(prefix: Path) -> list[Path]:
    """The shared libraries of the prefix that torch loads, under each name by which it asks for them."""
    found: set[Path] = set()
    waiting = ["libtorch_python.so", "libtorch_global_deps.so"]
    while waiting:
        library = prefix / "lib" / waiting.pop()
        if library.exists() and library not in found:
            found.add(library)
            headers = subprocess.run(["objdump", "-p", library], capture_output=True, text=True, check=True).stdout
            waiting += re.findall(r"NEEDED\s+(\S+)", headers)
    return sorted(found)
