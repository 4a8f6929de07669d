"""Fill the cache of kernels for every codec, aggregation rule and server optimiser. Images and sites run this.

Usage: ``XDG_CACHE_HOME=/usr/local/share python -m flobc.ops.compile_kernels``
"""

import fcntl
from pathlib import Path

from flobc.numerics.kernel_cache import open_kernel_cache


def compile_kernels() -> None:
    """Compile what nodes would otherwise compile when they start."""
    # These imports are slow. Each start of a site runs this program, and usually finds the kernels already compiled.
    from flobc.node.warm_up import warm_up_trainer, warm_up_validator  # noqa: PLC0415
    from flobc.preparation.genesis_builder import prepare_chain  # noqa: PLC0415
    from flobc.preparation.resolve import resolve  # noqa: PLC0415
    from flobc.protocol.parameter_fields import CODECS  # noqa: PLC0415
    from flobc.protocol.params import OPTIMIZERS, RULES  # noqa: PLC0415

    choices = [
        *({"codec": codec, "scoring": scoring} for codec in CODECS for scoring in ("joint", "alone")),
        *({"aggregator": rule} for rule in RULES),
        *({"server_optimizer": name} for name in OPTIMIZERS),
    ]
    for choice in choices:
        resolution = resolve({"task": "synthetic:parameters=64", "trainers": 10, **choice})
        genesis = prepare_chain(resolution.settings, resolution.workload).genesis
        warm_up_trainer(genesis)
        warm_up_validator(genesis)


def main() -> None:
    """Compile the kernels, unless another process has done so or is doing it."""
    folder = open_kernel_cache()
    if folder is None:
        raise SystemExit(1)
    with (folder / "complete").open("a+") as marker:
        fcntl.flock(marker, fcntl.LOCK_EX)
        # The marker has a line for each finished compilation. A line names the installation, because numba caches each
        # one separately, and the number of cached files, which falls when damaged kernels are removed.
        marker.seek(0)
        if _describe(folder) not in marker.read().splitlines():
            compile_kernels()
            marker.write(f"{_describe(folder)}\n")


def _describe(folder: Path) -> str:
    return f"{__file__} {len(list(folder.glob('*/*.nbc')))}"


if __name__ == "__main__":
    main()
