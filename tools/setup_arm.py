"""Create `.venv-arm`, whose `bin/python` is conda-forge's Python for 64-bit Arm under qemu, with the locked packages.

This needs Debian's apt, micromamba and 7 GB of disk space, but neither root nor Docker: all packages are only unpacked.

Usage: .venv/bin/python -m tools.setup_arm
"""

import os
import shlex
import shutil
import sys
from pathlib import Path

from tools.setup import MAIN_LOCK, READY, ROOT, TORCH_LOCK, StepError, run_step
from tools.setup_lowest import run_uv

DIRECTORY = ROOT / ".venv-arm"
PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
EXTRAS = ("huggingface", "services")
# torch reads the processor's type from these files, and qemu would show it those of the host. This is a Neoverse N1.
CPU_ID = "0x00000000413fd0c1\n"
CPU_INFO = """\
processor\t: {number}
Features\t: fp asimd evtstrm aes pmull sha1 sha2 crc32 atomics fphp asimdhp cpuid asimdrdm lrcpc dcpop asimddp
CPU implementer\t: 0x41
CPU architecture: 8
CPU variant\t: 0x3
CPU part\t: 0xd0c
CPU revision\t: 1

"""
LAUNCHER = """\
#!/bin/sh
# -0 makes this file sys.executable, so that child processes are emulated too.
export PYTHONHOME={prefix} PYTHONPATH={path} NUMBA_CACHE_DIR={cache}
exec {qemu} -cpu neoverse-n1 -L {system} -0 "$0" {prefix}/bin/python3 "$@"
"""


def unpack_debian_packages(folder: Path, packages: list[str], architecture: str | None = None) -> None:
    """Download Debian packages with their dependencies, and unpack them into ``folder``.

    ``architecture`` is Debian's name for it, such as ``arm64``. The default is this machine's.
    """
    # apt gets its own empty state, so that it needs no root and takes no dependency as installed.
    state = DIRECTORY / "apt"
    for name in ("lists/partial", "archives/partial"):
        (state / name).mkdir(parents=True)
    (state / "status").touch()

    settings = [
        f"Dir::State::lists={state}/lists",
        f"Dir::Cache={state}",
        f"Dir::State::status={state}/status",
        f"Dir::Cache::archives={state}/archives",
        "Debug::NoLocking=true",
        "APT::Install-Recommends=false",
    ]
    if architecture:
        settings += [f"APT::Architecture={architecture}", f"APT::Architectures={architecture}"]

    apt = ["apt-get", "-y", *(f"--option={setting}" for setting in settings)]
    run_step("reading Debian's list of packages", *apt, "update")
    run_step(f"fetching {', '.join(packages)}", *apt, "install", "--download-only", *packages)

    unpack_script = 'for package in "$0"/*.deb; do dpkg-deb -x "$package" "$1" || exit; done'
    run_step("unpacking them", "sh", "-c", unpack_script, str(state / "archives"), str(folder))
    shutil.rmtree(state)


def install_python(prefix: Path) -> None:
    """Install conda-forge's Python for Arm. Debian's stable release has only an older version."""
    command = ["micromamba", "create", "--yes", "--prefix", str(prefix), "--platform", "linux-aarch64"]
    channel = ["--override-channels", "--channel", "conda-forge"]
    run_step("installing Python for Arm", *command, *channel, f"python={PYTHON_VERSION}")


def describe_processor(system: Path) -> None:
    """Write the files from which libraries learn what an Arm processor can do."""
    cores = range(os.cpu_count() or 1)
    (system / "proc").mkdir()
    (system / "proc/cpuinfo").write_text("".join(CPU_INFO.format(number=core) for core in cores))

    for core in cores:
        folder = system / f"sys/devices/system/cpu/cpu{core}/regs/identification"
        folder.mkdir(parents=True)
        (folder / "midr_el1").write_text(CPU_ID)


def write_launcher(system: Path, prefix: Path, packages: Path) -> Path:
    """Write the program that runs the emulated Python with this repository's code, and return it."""
    folders = [ROOT, *sorted(path.parent for path in ROOT.glob("services/*/flobc_*")), packages]
    values = {
        "system": system,
        "path": os.pathsep.join(map(str, folders)),
        "cache": DIRECTORY / "numba",
        "qemu": DIRECTORY / "qemu/usr/bin/qemu-aarch64-static",
        "prefix": prefix,
    }
    quoted_values = {name: shlex.quote(str(value)) for name, value in values.items()}

    launcher = DIRECTORY / "bin" / "python"
    launcher.parent.mkdir()
    launcher.write_text(LAUNCHER.format_map(quoted_values))
    launcher.chmod(0o755)
    return launcher


def main() -> None:
    """Replace the environment with a new one."""
    if not shutil.which("apt-get"):
        raise SystemExit("The emulated Arm is made of Debian's packages, but there is no apt-get; run this on Debian.")
    if not shutil.which("micromamba"):
        raise SystemExit("The emulated Arm gets its Python from conda-forge; install micromamba and try again.")

    shutil.rmtree(DIRECTORY, ignore_errors=True)
    system = DIRECTORY / "system"
    prefix = DIRECTORY / "python"
    packages = DIRECTORY / "packages"

    extras = [f"--extra={extra}" for extra in EXTRAS]
    requirements = ["-r", "pyproject.toml", *extras, "-c", MAIN_LOCK, "-c", TORCH_LOCK]
    target = ["--python", sys.executable, "--python-platform", "aarch64-manylinux_2_36", "--target", str(packages)]

    try:
        unpack_debian_packages(DIRECTORY / "qemu", ["qemu-user-static"])
        unpack_debian_packages(system, ["libstdc++6", "libgomp1", "zlib1g"], "arm64")
        install_python(prefix)
        describe_processor(system)
        run_uv("installing the locked packages for Arm", "pip", "install", *target, *requirements)

        launcher = write_launcher(system, prefix, packages)
        run_step("checking that torch imports", str(launcher), "-c", "import torch")
    except StepError as error:
        raise SystemExit(f"The set-up failed:\n{error}\nFix this and run it again.") from None
    (DIRECTORY / READY).touch()


if __name__ == "__main__":
    main()
