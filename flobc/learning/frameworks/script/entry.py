"""What a launcher starts on each rank: ``entry.py FOLDER SEEDING SCRIPT ARGUMENT...`` runs the script as ``__main__``.

A site's trainer and validator must split its data in the same way, so the default generators start from a common seed.
When the training begins, those that the script has not seeded itself become unpredictable again, as they are without
FLoBC.
"""

import fcntl
import os
import random
import runpy
import shutil
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Literal

import numpy as np
import psutil

from flobc.learning.frameworks.script.messages import FOLDER_VARIABLE, LOCK

SEED = 0x5C819707
"""No script is likely to choose this seed itself."""
_SEARCHED_STATES = 4096
"""Enough for a script that has shuffled a million examples."""
_PROCESS_VARIABLE = "FLOBC_SCRIPT_PROCESS"

Seeding = Literal["common", "by_parameter"]
"""A run with ``by_parameter`` never trains. Its first weights do not depend on how many random numbers the script has
drawn for its data, so every site gets the same ones. It also shows which constants are random."""


def renew_generators() -> None:
    """Seed the default generators from the operating system, except those that the script has seeded."""
    import torch  # noqa: PLC0415 - a node imports this module, and needs no torch

    torch_has_common_seed = torch.initial_seed() == SEED
    numpy_has_common_seed = getattr(np.random.get_bit_generator().seed_seq, "entropy", None) == SEED
    if torch_has_common_seed:
        torch.seed()
    if numpy_has_common_seed:
        np.random.set_bit_generator(np.random.MT19937())
    if is_python_ours():
        random.seed()


def is_python_ours() -> bool:
    """Return whether Python's generator still follows from the common seed."""
    # Python's generator does not remember its seed. So look for its state among the states that follow from the common
    # seed. The last entry of a state is only the position in it, and is left out.
    state_words = random.getstate()[1][:-1]
    reference_generator = random.Random(SEED)
    for _ in range(_SEARCHED_STATES):
        if reference_generator.getstate()[1][:-1] == state_words:
            return True
        reference_generator.getrandbits(32 * len(state_words))
    return False


def is_launched() -> bool:
    """Return whether the launcher has started this process, and not the script itself."""
    return os.environ.get(_PROCESS_VARIABLE) == str(os.getpid())


def _seed_generators(seed: int) -> None:
    import torch  # noqa: PLC0415 - as above

    random.seed(seed)
    np.random.set_bit_generator(np.random.MT19937(seed))
    torch.manual_seed(seed)


def _seed_each_parameter() -> None:
    import torch  # noqa: PLC0415 - as above

    # A layer registers a parameter before it draws its values. The script's own seed still decides them.
    torch.nn.modules.module.register_module_parameter_registration_hook(
        lambda *_: _seed_generators(random.Random(torch.initial_seed()).getrandbits(32))
    )


def _end_with_node(folder: Path) -> None:
    """End this rank when its node has ended, even by SIGKILL, so that no GPU stays occupied."""
    try:
        with (folder / LOCK).open("rb") as lock:
            fcntl.lockf(lock, fcntl.LOCK_SH)
    except OSError:  # a rank on another machine need not see the folder; it ends when it loses the first rank
        return
    shutil.rmtree(folder, ignore_errors=True)
    end_rank(1)


@contextmanager
def ending_on_error() -> Iterator[None]:
    """Context manager: print an error and end this rank, so that the script cannot catch it or wait for its threads."""
    try:
        yield
    except Exception:  # the script's own code runs here
        sys.excepthook(*sys.exc_info())
        end_rank(1)


def end_rank(code: int) -> None:
    """End this process and its children at once, with this exit code."""
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            child.kill()
    os._exit(code)


def main() -> None:
    """Run the script that the command line names."""
    _, folder, seeding, *sys.argv = sys.argv
    os.environ[FOLDER_VARIABLE] = folder
    os.environ[_PROCESS_VARIABLE] = str(os.getpid())
    threading.Thread(target=_end_with_node, args=(Path(folder),), daemon=True).start()

    # As if Python had started the script: its folder takes the place of this file's.
    script = sys.argv[0]
    other_paths = [path for path in sys.path if Path(path) != Path(__file__).parent]
    sys.path[:] = [str(Path(script).parent), *other_paths]

    if seeding == "common":
        _seed_generators(SEED)
    else:
        _seed_generators(SEED + 1)
        _seed_each_parameter()

    with ending_on_error():
        runpy.run_path(script, run_name="__main__")


if __name__ == "__main__":
    main()
