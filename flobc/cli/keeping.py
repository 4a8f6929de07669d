"""The commands that keep a chain's data: rebuild and archive (a part of the table in ``commands.py``)."""

from __future__ import annotations

from flobc.cli.parser import Argument, Command
from flobc.config.value_types import path, text

ADDRESS = text("an address, HOST:PORT", metavar="ADDRESS")
ADDRESSES = text("addresses, HOST:PORT,HOST:PORT", metavar="ADDRESSES")
PATH = path("PATH")
FILE = text("a file", metavar="FILE")
SYSTEM = Argument("--dir", path("DIR"), "the system's directory", required=True)

KEEPING = (
    Command.of("ledger", "maintain a ledger's store"),
    Command.of(
        "ledger rebuild",
        "rebuild a ledger's store in Redis",
        Argument(
            "--from",
            text("a path or an address", metavar="PATH|ADDRESS"),
            "an export, a run's or system's directory, or another ledger",
            name="source",
        ),
        Argument("--kafka", ADDRESS, "read the chain's log from Kafka instead of --from; requires --validators"),
        Argument("--validators", ADDRESSES, "validators that serve models, HOST:PORT,HOST:PORT"),
        Argument(
            "--genesis",
            PATH,
            "the chain's genesis or directory; required if --from is a ledger's address, or with --kafka",
        ),
        Argument("--redis", ADDRESS, "Redis's address, HOST:PORT", required=True),
        Argument("--wipe", None, "first delete this chain's data in Redis"),
        example="ledger rebuild --from ledger-1:7100 --genesis chain --redis redis:6379",
    ),
    Command.of(
        "archive",
        "append a chain's new blocks to an archive, before ledgers delete them",
        Argument(
            "source",
            text("a path or addresses", metavar="SOURCE"),
            "a system's or run's directory, an export, or ledgers (HOST:PORT,HOST:PORT) with --kafka",
            required=True,
        ),
        Argument("--to", text("a place", metavar="PLACE"), "a directory or s3://BUCKET/PREFIX", required=True),
        Argument("--payloads", None, "also archive updates, so that flobc verify --full can recompute models"),
        Argument("--kafka", ADDRESS, "with ledgers: Kafka's address, HOST:PORT"),
        Argument("--genesis", PATH, "with ledgers: the chain's genesis or directory"),
        example="archive chain --to s3://backups/chain",
    ),
    Command.of(
        "backup",
        "save a stopped system of flobc up in one file",
        SYSTEM,
        Argument("--to", FILE, "a new file, also s3://BUCKET/PREFIX/FILE; it will contain secret keys", required=True),
        example="backup --dir chain --to chain.tar",
    ),
    Command.of(
        "restore",
        "create a system's directory from a backup",
        Argument("file", FILE, "a file that flobc backup wrote", required=True),
        SYSTEM,
        Argument("--latest", None, "declare that the system was not started again after this backup"),
        example="restore chain.tar --dir chain --latest",
    ),
)
