"""Whether the chain still grows, by the seals in its log. This needs no ledger."""

from collections.abc import Iterator, Sequence

from flobc.analysis.health import compute_stall_s
from flobc.node.log_monitor import describe_split_seals
from flobc.ops.doctor.findings import CheckResult
from flobc.protocol.messages import Seal, read_signed
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.roles.log_divergence import SplitSeals, judge_seals

NEWEST_RECORDS = 500
"""How many records of the log are searched for the last seal."""


def check_progress(
    client: LightClient, records: Sequence[tuple[float, bytes]], now_s: float, rounds: int | None
) -> CheckResult:
    """Return whether the chain still grows, by the same time limit as the alert ChainStalled.

    Blocks have no time, so the age of the newest block is that of the seal that completed its certificate.

    Args:
        client: The light client that knows the validators and params of each height.
        records: The newest records of the log, each with the broker's time in seconds.
        now_s: The current time in seconds.
        rounds: The height at which training ends, if it does. A chain that has reached it may stand still.
    """
    if not records:
        return CheckResult("warning", "progress", "the log is empty, so no validator has begun to work yet.")

    certified_at_s = _list_certified(client, records)
    height = max(certified_at_s, default=0)
    if rounds and height >= rounds:
        return CheckResult("ok", "progress", f"training is finished at block {height}")

    split = _find_split_seals(client, records, above=height)
    if split is not None:
        fix = "flobc ops continue-chain --help"
        return CheckResult("problem", "progress", describe_split_seals(split), fix)

    oldest_record_s, _ = records[0]
    since_s = certified_at_s.get(height, oldest_record_s)
    age_s = max(0.0, now_s - since_s)
    limit_s = compute_stall_s(client.get_configuration(height + 1).params)
    if height > 0:
        age = f"block {height} was sealed {age_s:.0f} s ago"
    else:
        age = f"no block was sealed for at least {age_s:.0f} s"
    if age_s <= limit_s and not height and len(records) >= NEWEST_RECORDS:  # they would hide a stall of any length
        message = (
            f"not checked, because the log's newest {len(records)} records have no block and cover only {age_s:.0f} s. "
            "If this repeats, see `flobc docs TopicFlooded`."
        )
        return CheckResult("warning", "progress", message)
    if age_s <= limit_s:
        return CheckResult("ok", "progress", age)

    advice = (
        "see `flobc docs ChainStalled`. If training is finished, name its last height with --rounds. If its "
        "validators have changed, give --ledger too."
    )
    return CheckResult("problem", "progress", f"{age}, so the chain stands still; {advice}")


def _read_seals(client: LightClient, records: Sequence[tuple[float, bytes]]) -> Iterator[tuple[float, Seal]]:
    """Yield the time and the seal of each record that is a seal of a validator in force at the seal's height."""
    all_validators = client.list_validators()
    for time_s, value in records:
        seal = read_signed(value, Seal, client.head.chain, all_validators)
        if seal is not None and seal.validator in client.get_configuration(seal.height).validators:
            yield time_s, seal


def _find_split_seals(client: LightClient, records: Sequence[tuple[float, bytes]], above: int) -> SplitSeals | None:
    """Return split seals that end the chain for good, or None. Only heights greater than ``above`` are examined."""
    seals_by_height: dict[int, dict[bytes, bytes]] = {}
    for _, seal in _read_seals(client, records):
        if seal.height > above:
            header_by_validator = seals_by_height.setdefault(seal.height, {})
            header_by_validator.setdefault(seal.validator, seal.header)  # a validator's first seal counts

    for height, header_by_validator in seals_by_height.items():
        split = judge_seals(client.get_configuration(height), height, header_by_validator)
        if split is not None:
            return split
    return None


def _list_certified(client: LightClient, records: Sequence[tuple[float, bytes]]) -> dict[int, float]:
    """Return the heights that a quorum has sealed within these records, each with the time when the quorum was there.

    Single seals prove nothing: a faulty validator can sign any height, and any client can repeat a seal.
    """
    signers: dict[tuple[int, bytes], set[bytes]] = {}
    certified_at_s: dict[int, float] = {}
    for time_s, seal in _read_seals(client, records):
        header_signers = signers.setdefault((seal.height, seal.header), set())
        header_signers.add(seal.validator)
        if len(header_signers) >= client.get_configuration(seal.height).quorum:
            certified_at_s.setdefault(seal.height, time_s)
    return certified_at_s
