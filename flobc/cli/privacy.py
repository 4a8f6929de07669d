"""The commands that decide who can read updates, and how long (a part of the table in ``commands.py``)."""

from __future__ import annotations

import dataclasses

from flobc.cli.keeping import ADDRESS, ADDRESSES, FILE, PATH
from flobc.cli.parser import Argument, Command
from flobc.config.value_types import ValueType, digest, number, path, whole

_SECONDS = dataclasses.replace(number(above=True), metavar="SECONDS")
_CHAIN = "the running chain"


def _read_heights(given: str) -> tuple[int, int]:
    first, _, last = given.partition("-")
    heights = int(first), int(last or first)
    if not 1 <= heights[0] <= heights[1]:
        raise ValueError
    return heights


HEIGHTS = ValueType("A-B", "two heights such as 10-20, the lower one first", _read_heights)
RUNNING_CHAIN = (
    Argument("--dir", path("DIR"), "a system that flobc up started; it has all keys and addresses", group=_CHAIN),
    Argument("--genesis", PATH, "the chain's genesis or directory", group=_CHAIN),
    Argument("--kafka", ADDRESS, "Kafka's address, HOST:PORT", group=_CHAIN),
    Argument("--ledger", ADDRESSES, "gRPC addresses of ledgers, HOST:PORT,HOST:PORT", group=_CHAIN),
    Argument("--key", FILE, "secret key of the member that sends the request", repeatable=True, group=_CHAIN),
    Argument("--timeout", _SECONDS, "longest time to wait", 600.0, group=_CHAIN),
)
PRIVACY = (
    Command.of(
        "forget",
        "make updates unreadable, also in all copies",
        Argument("--trainer", digest("KEY"), "with --dir: public key of the trainer whose updates are forgotten"),
        Argument("--before", whole(1, metavar="H"), "forget only updates that started from a block below height H"),
        *RUNNING_CHAIN,
        example="forget --genesis chain --key trainer --kafka kafka:9092 --ledger ledger:7100",
    ),
    Command.of("audit", "let others read updates"),
    Command.of(
        "audit grant",
        "approve that an auditor reads the updates of some blocks; a quorum of validators must do so",
        Argument("--to", digest("KEY"), "the auditor's public key (flobc keys new)", required=True),
        Argument("--blocks", HEIGHTS, "heights of the first and last block", required=True),
        Argument("--secrets", path("DIR"), "directory in which the validator stored secrets (default with --dir: all)"),
        Argument("--out", FILE, "write a file that opens these updates for the auditor, once a quorum approves"),
        *RUNNING_CHAIN,
        example="audit grant --to KEY --blocks 10-20 --dir chain --out for-the-auditor",
    ),
)
