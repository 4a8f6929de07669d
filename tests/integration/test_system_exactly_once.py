"""Updates while processes are killed at random: each accepted one is in exactly one block, none vanishes."""

import itertools
import random
import time
from collections import Counter
from contextlib import nullcontext
from pathlib import Path

import pytest

from flobc.protocol.sync_schemes import count_needed
from tests.support.delivery_check import Deliveries, DeliveryStatus, read_deliveries
from tests.support.system import WholeSystem, whole_system
from tests.support.system_logs import read_acknowledged

LEDGERS = 2
LONGEST_DEATH_S = 2.0
BLOCKS_BETWEEN_KILLS = 2
MAX_STALENESS = 6
LONG_S = 300.0
MANY_UPDATES = 1_000
"""For this many, the chain never rests. Otherwise it rests a few rounds after a kill, until the victims are back."""
OPTIONS = (
    "--task=tests.support.paced_task:quick",
    "--validators=4",
    "--round-timeout=2s",
    "--sync=bap",
    "--majority-ratio=60%",
    f"--max-staleness={MAX_STALENESS}",
    "--max-updates-per-round=1",
)


@pytest.mark.parametrize(
    ("seed", "trainers", "updates", "deaths", "max_at_once"),
    [
        pytest.param(0, 3, 15, 6, 2, id="short", marks=pytest.mark.slow),
        pytest.param(0, 8, 1_000, 20, 3, id="few kills", marks=pytest.mark.soak),
        pytest.param(1, 8, 1_000, 1_000, 8, id="1000 kills", marks=pytest.mark.soak),
    ],
)
def test_every_acknowledged_update_is_decided_exactly_once_or_too_late(
    seed: int, trainers: int, updates: int, deaths: int, max_at_once: int, tmp_path: Path, kafka_address: str
) -> None:
    """ROUND-2, ROUND-3, ROUND-9, ROUND-12, SYNC-11: what "vanished" means is written at ``DeliveryStatus``."""
    with (
        whole_system(
            tmp_path / "chain", (*OPTIONS, "--trainers", str(trainers)), LEDGERS, kafka=kafka_address
        ) as system,
        system.moving() if updates >= MANY_UPDATES else nullcontext(),
    ):
        kills = kill_until(system, updates, deaths, max_at_once, random.Random(seed))
        system.wait_for_blocks(MAX_STALENESS + 1)  # after these, no update from the time of the kills can be open
        with system.paused(*system.list_names("trainer")):
            system.wait_for_agreement()
            deliveries = read_deliveries(system)
        system.check()

    statuses = judge_all(deliveries)
    assert set(kills) == {"trainer", "validator", "ledger"}
    print(f"\nkilled: {dict(sorted(kills.items()))}")
    print(f"blocks: {deliveries.height}; headers in the topic: {len(deliveries.headers)}")
    print(
        f"acknowledged: {sum(statuses.values())}: "
        + ", ".join(f"{n} {status.name.lower()}" for status, n in statuses.items())
    )
    print("decided: " + ", ".join(f"{count} {reason}" for reason, count in deliveries.count_reasons().items()))

    require_exactly_once(deliveries)
    assert sum(statuses.values()) >= updates
    assert statuses[DeliveryStatus.VANISHED] == 0

    # The last updates wait for the paused trainers if they are too few for a step (SYNC-30).
    assert len(deliveries.list_open_trainers()) < count_needed(deliveries.sync, trainers)


def kill_until(system: WholeSystem, updates: int, deaths: int, max_at_once: int, rng: random.Random) -> Counter[str]:
    """Kill again and again until this many updates are acknowledged; return how often which role died.

    At most this many trainers at a time, and one of the others: of four validators one may be missing.
    """
    kills: Counter[str] = Counter()
    trainers = system.list_names("trainer")
    others = itertools.cycle([system.list_names(role) for role in ("validator", "ledger", "validator")])
    while count_acknowledged(system) < updates or kills.total() < deaths:
        system.begin_rounds()
        for name in [*rng.sample(trainers, rng.randint(0, max_at_once)), rng.choice(next(others))]:
            system.kill(name)
            kills[name.partition("-")[0]] += 1
        time.sleep(rng.uniform(0, LONGEST_DEATH_S))  # how long it stays dead is what is tried here
        system.restart()
        system.wait_for_height(system.read_height() + BLOCKS_BETWEEN_KILLS, LONG_S)
        print(f"\rkilled {kills.total()} of {deaths}", end="", flush=True)
    return kills


def count_acknowledged(system: WholeSystem) -> int:
    return sum(len(read_acknowledged(system.get_process(name).log)) for name in system.list_names("trainer"))


def judge_all(deliveries: Deliveries) -> Counter[DeliveryStatus]:
    """What became of all acknowledged updates; each must be in the topic, whole and once."""
    statuses: Counter[DeliveryStatus] = Counter()
    for trainer, acknowledged in deliveries.acknowledged.items():
        for base, time_s in acknowledged.items():
            actual = deliveries.find(trainer, base)
            assert len(actual) == 1, f"{len(actual)} updates of {trainer.hex()[:12]} from base {base} in the topic"
            status = deliveries.judge(actual[0], time_s)
            if status in (DeliveryStatus.VANISHED, DeliveryStatus.OPEN, DeliveryStatus.OVERTAKEN):
                at = deliveries.get_head_at(time_s)
                print(f"{status.name.lower()}: {actual[0].hex()[:12]} from base {base}, acknowledged at head {at}")
            statuses[status] += 1
    return statuses


def require_exactly_once(deliveries: Deliveries) -> None:
    """No update is decided twice, none comes from nowhere, and a trainer's used bases only ever grow."""
    for update, actual in deliveries.decisions.items():
        assert len(actual) == 1, f"update {update.hex()[:12]} is in blocks {[height for height, _ in actual]}"
        assert update in deliveries.headers
    bases: dict[bytes, list[int]] = {}
    for _, decision in sorted(deliveries.list_accepted(), key=lambda each: each[0]):
        bases.setdefault(decision.trainer, []).append(decision.base_height)
    for actual in bases.values():
        assert actual == sorted(set(actual))
