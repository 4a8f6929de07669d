"""Options and types of values that several commands share. An option means the same in every command that has it."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from flobc.cli.click_extensions import flag, option, stack
from flobc.config.value_types import NO_SIZES, SHARD_SIZES, digest, number, path, text, whole
from flobc.errors import UsageError

DIR = path("DIR")
FILE = path("FILE")
PATH = path("PATH")
ANY_PATH = text("a path or an address", metavar="PATH")
"""A path that is not made absolute, because it may also be the address of a server or a bucket."""
ADDRESS = text("an address, HOST:PORT", metavar="ADDRESS")
ADDRESSES = text("addresses, HOST:PORT,HOST:PORT", metavar="ADDRESSES")
HEIGHT = whole(1, metavar="H")
KEY = text("a public key of 64 hex digits or a file that holds one", metavar="KEY")
SENTENCE = text("one line of text")
NAME = text("a name", metavar="NAME")
DEFAULT_PORT = 8080
"""The port of the explorer's pages."""
PORT = whole(0, 65_535, "PORT")
SECONDS = replace(number(above=True), metavar="SECONDS")
WORKERS = whole(0, 1_024)

# Call these with further settings of ``option``, such as ``required=True``.
genesis_option = partial(option, "--genesis", PATH, "the chain's genesis or directory", "genesis_path")
kafka_option = partial(option, "--kafka", ADDRESS, "Kafka's address, HOST:PORT")
redis_option = partial(option, "--redis", ADDRESS, "Redis's address, HOST:PORT")
ledger_option = partial(option, "--ledger", ADDRESSES, "gRPC addresses of ledgers, HOST:PORT,HOST:PORT")
system_option = partial(option, "--dir", DIR, "the directory of a system on this machine (flobc up)", "root")
timeout_option = partial(option, "--timeout", SECONDS, "longest time to wait", "timeout_s")

chain_id_option = option("--chain-id", digest(), "the expected chain id; get it from the chain's validators")
task_option = option(
    "--task",
    text("a task", metavar="TASK"),
    "the chain's task, to let its code run; not needed for your own runs",
    "task_name",
)
data_dir_option = option("--data-dir", PATH, "directory of the data sets (also FLOBC_DATA_DIR)")
force_option = flag("--force", "overwrite the file")
range_options = stack(option("--from", HEIGHT, "first height", "first"), option("--to", HEIGHT, "last height", "last"))


def match_sizes(trainers: Sequence[bytes], sizes_option: str | None) -> dict[bytes, int]:
    """Return the numbers of ``--sizes`` by the keys of ``--trainer``, or 0 for each.

    Raises:
        UsageError: If there is not one number for each key, or a key is repeated.
    """
    if sizes_option in (None, NO_SIZES):
        return dict.fromkeys(trainers, 0)
    numbers = str(sizes_option).split(",")
    if sizes_option == SHARD_SIZES or not len(numbers) == len(trainers) == len(set(trainers)):
        raise UsageError(
            f"--sizes {sizes_option} does not fit the keys; give one number for each --trainer, and each key once."
        )
    return dict(zip(trainers, map(int, numbers), strict=True))
