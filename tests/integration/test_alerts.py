"""Every alert fires by its own cause, and no longer when that is over: real services, servers and Prometheus.

The rules are the chart's, with times a thirtieth as long. What is not caused here cannot fire unnoticed: the last test
compares the causes with the rules. ``test_dashboards.py`` has the short form.
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import pytest
import yaml

from flobc.adapters.grpc import Timeouts
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.redis.client import RedisClient
from flobc.errors import FlobcError
from flobc.ops.local import system as local_system
from flobc.ops.local.system_secrets import build_access_variables
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.messages import Ready, RoundResult, UpdateHeader, encode_record, sign
from tests.integration.test_dashboards import RULES, SERVED, publish_garbage
from tests.support.certificates import build_authority, build_tls
from tests.support.faults import FaultySystem, faulty_system
from tests.support.garbage import build_flood, inject
from tests.support.moody_task import MOODS, in_mood, task
from tests.support.programs import find_program
from tests.support.prometheus import Prometheus, running_prometheus, write_accelerated_rules

PATIENCE_S = 600.0
"""Some alerts need the trend of several minutes."""
FULL_AFTER_S = 360
"""A quarter of it covers the minute for which StoreFillsSoon waits, and the pause between two measurements."""
TRAINERS, VALIDATORS = 4, 7
"""Seven validators, of which five must agree: one that is silent is another alert than two."""
Cause = Callable[["Stage"], "Iterator[None]"]
CAUSES: dict[str, Cause] = {}


def causes(*alerts: str) -> Callable[[Cause], Cause]:
    """Register what makes these alerts fire; they stop when it ends."""

    def register(cause: Cause) -> Cause:
        CAUSES.update(dict.fromkeys(alerts, cause))
        return cause

    return register


class Stage:
    """A system, and the Prometheus that reads it."""

    def __init__(self, system: FaultySystem, prometheus: Prometheus, moods: Path) -> None:
        self.system, self.prometheus, self.moods = system, prometheus, moods
        self._targets: dict[str, dict[str, str]] = {}

    def announce(self) -> None:
        """Tell Prometheus where the services serve their metrics now: at another port after each start."""
        for role in ("trainer", "validator", "ledger"):
            served = {
                name: SERVED.findall(self.system.get_process(name).log.read_text())
                for name in self.system.list_names(role)
            }
            addresses = {name: actual[-1] for name, actual in served.items() if actual}
            if self._targets.get(role) != addresses:
                self._targets[role] = addresses
                self.prometheus.set_targets(role, addresses)

    def wait_for(self, alert: str, *, fires: bool) -> float:
        what = f"{alert} {'fires' if fires else 'ends'}; firing are"
        start_s = time.monotonic()
        self.announce()
        while (alert in self.prometheus.list_firing()) != fires:
            if time.monotonic() - start_s > PATIENCE_S:
                pytest.fail(f"After {PATIENCE_S:.0f} s still not: {what} {sorted(self.prometheus.list_firing())}")
            time.sleep(0.5)
            self.announce()
        return time.monotonic() - start_s

    def list_pids(self, *names: str) -> list[int | None]:
        return [self.system.get_process(name).pid for name in names]


@pytest.fixture(scope="module")
def stage(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stage]:
    find_program("prometheus")
    folder = tmp_path_factory.mktemp("alerts")
    moods = folder / "moods"
    moods.mkdir()
    rules = write_accelerated_rules(RULES, folder)
    with pytest.MonkeyPatch.context() as patch, ExitStack() as closing:
        patch.setenv("FLOBC_METRICS", "127.0.0.1:0")
        patch.setenv(MOODS, str(moods))
        # The backstop would refuse the worse model of ModelRegressed.
        options = {"trainers": TRAINERS, "validators": VALIDATORS, "max_regression": 0}
        system = closing.enter_context(faulty_system(folder / "chain", task, **options))
        labels = {"namespace": "here", "release": "tests"}
        jobs = {"trainer": [], "validator": [], "ledger": []}
        prometheus = closing.enter_context(running_prometheus(folder / "prometheus", jobs, labels, rules))
        closing.enter_context(system.moving())
        system.wait_for_blocks(3)
        yield Stage(system, prometheus, moods)


@causes("ServiceRestarting")
def kill_a_trainer_again_and_again(stage: Stage) -> Iterator[None]:
    """It comes first, because other causes kill services too. An orderly restart ends the alert."""
    trainer = stage.system.get_process("trainer-0")

    def start() -> None:
        starts = len(SERVED.findall(trainer.log.read_text()))
        stage.system.start("trainer-0")
        stage.system.wait_until("metrics", lambda: len(SERVED.findall(trainer.log.read_text())) > starts)
        stage.announce()
        stage.prometheus.wait_until_read(SERVED.findall(trainer.log.read_text())[-1])

    with stage.system.stepping():
        for _ in range(6):
            trainer.kill()
            start()
    yield
    assert trainer.stop(PATIENCE_S)
    start()


@causes("ChainStalled")
def freeze_three_validators(stage: Stage) -> Iterator[None]:
    with stage.system.paused("validator-4", "validator-5", "validator-6"):
        yield


@causes("QuorumAtRisk")
def freeze_two_validators(stage: Stage) -> Iterator[None]:
    with stage.system.paused("validator-5", "validator-6"):
        yield


@causes("ValidatorSilent")
def freeze_one_validator(stage: Stage) -> Iterator[None]:
    with stage.system.paused("validator-6"):
        yield


@causes("ReadyMismatch")
def claim_another_model(stage: Stage) -> Iterator[None]:
    """A forger with a validator's key claims that the newest block has a model that it does not have."""
    identity, chain = stage.system.load_identity("validator-6"), get_chain_id(stage.system.genesis)
    ending = threading.Event()

    def claim() -> None:
        with stage.system.open_topics() as (log, _):
            while not ending.is_set():
                height = stage.system.read_height()
                ready = Ready(chain, identity.public_key, height, header=bytes(32), result=RoundResult(bytes(32)))
                log.append(b"", encode_record(sign(ready, identity))).result(10)
                stage.system.wait_for_height(height + 1)

    with in_background(claim, ending):
        yield


@causes("EvidenceRecorded", "RejectionRateHigh", "TrainerLostWeight", "TrustConcentrated")
def publish_rubbish(stage: Stage) -> Iterator[None]:
    """Most trainers' keys are used for unreadable updates, two for each identity."""
    names = [f"trainer-{index}" for index in range(1, TRAINERS)]
    genesis, ending = stage.system.genesis, threading.Event()

    def publish() -> None:
        with stage.system.open_topics() as (_, updates):
            while not ending.is_set():
                height = stage.system.read_height()
                for number, name in enumerate(names):
                    fillings = (b"\xff", b"\xfe") if number == 0 else (b"\xff",)
                    publish_garbage(updates, genesis, stage.system.load_identity(name), height, fillings)
                stage.system.wait_for_height(height + 1)

    # In a moving chain, the honest trainer could end each round before the rubbish arrives.
    with stage.system.paused(*names), stage.system.stepping(), in_background(publish, ending):
        yield


@causes("FollowerBehind")
def cut_a_validator_off(stage: Stage) -> Iterator[None]:
    proxy = stage.system.detours["validator-3"]
    proxy.cut()
    yield
    proxy.heal()


@causes("ModelRegressed")
def lose_the_model_s_worth(stage: Stage) -> Iterator[None]:
    names = [f"validator-{index}" for index in range(VALIDATORS)]
    stage.system.wait_until("earlier losses", lambda: bool(stage.prometheus.query("flobc_model_loss offset 30s")))
    with in_mood(stage.moods, "worse", *stage.list_pids(*names)):
        yield


@causes("ConsumerBehind", "TopicFlooded")
def slow_a_validator_down_in_a_flood(stage: Stage) -> Iterator[None]:
    """It runs a tenth of the time, and strangers write more than it can read."""
    system, ending = stage.system, threading.Event()
    real: UpdateHeader = system.read_headers("trainer-0")[-1]
    topic = f"flobc.{get_chain_id(system.genesis).hex()[:16]}.updates"
    victim = psutil.Process(stage.list_pids("validator-6")[0])

    records = list(build_flood(real, 20_000, None, system.read_height()))

    def flood() -> None:
        while not ending.is_set():
            inject(system.plan.kafka, topic, records, real.trainer)

    def slow_down() -> None:
        while not ending.is_set():
            victim.suspend()
            ending.wait(0.45)
            victim.resume()
            ending.wait(0.05)

    with in_background(flood, ending), in_background(slow_down, ending):
        yield


@causes("PublishErrors")
def freeze_kafka(stage: Stage) -> Iterator[None]:
    with stage.system.paused("kafka"):
        yield


@causes("RedisDown", "LedgerWriteErrors")
def kill_redis(stage: Stage) -> Iterator[None]:
    stage.system.kill("redis")
    yield
    stage.system.restart()


@causes("GrpcErrors")
def ask_without_redis(stage: Stage) -> Iterator[None]:
    ending = threading.Event()

    def ask() -> None:
        while not ending.is_set():
            client = LedgerClient(stage.system.plan.ledgers, timeouts=Timeouts(call_s=2, stream_s=2, retry_s=0.1))
            with suppress(FlobcError):
                client.get_block(1)
            client.close()

    stage.system.kill("redis")
    with in_background(ask, ending):
        yield
    stage.system.restart()


@contextmanager
def changed_redis(stage: Stage, **settings: object) -> Iterator[RedisClient]:
    """Redis with other settings for the length of the block."""
    with stage.system.open_redis() as redis:
        names = [name.replace("_", "-") for name in settings]
        before = {name: redis.call("CONFIG", "GET", name)[1] for name in names}
        for name, value in zip(names, settings.values(), strict=True):
            redis.call("CONFIG", "SET", name, value)
        yield redis
        for name, value in before.items():
            redis.call("CONFIG", "SET", name, value)


@causes("StoreFull")
def leave_redis_no_room(stage: Stage) -> Iterator[None]:
    with stage.system.open_redis() as redis:
        used = int(redis.get_info()["used_memory"])
    with changed_redis(stage, maxmemory=int(1.02 * used)):
        yield


@causes("StoreFillsSoon")
def fill_redis_steadily(stage: Stage) -> Iterator[None]:
    """A prediction begins when half of the room is gone. The alert then has time to fire before the store is full."""
    ending, keys = threading.Event(), list[str]()
    with stage.system.open_redis() as redis:
        used = int(redis.get_info()["used_memory"])
    room = used + 30_000_000

    def fill() -> None:
        start_s = time.monotonic()
        with stage.system.open_redis() as redis:
            while not ending.wait(1):
                wanted = used + room * (time.monotonic() - start_s) / FULL_AFTER_S
                keys.append(f"rubbish:{len(keys)}")
                redis.call("SET", keys[-1], bytes(max(0, int(wanted) - int(redis.get_info()["used_memory"]))))
            redis.call("DEL", *keys)

    with changed_redis(stage, maxmemory=used + room), in_background(fill, ending):
        yield


@causes("RedisEvicting")
def let_redis_evict(stage: Stage) -> Iterator[None]:
    """What is evicted is rubbish, so that the chain stays whole."""
    with stage.system.open_redis() as redis:
        for number in range(200):
            redis.call("SET", f"rubbish:{number}", bytes(10_000), "EX", 600)
        used = int(redis.get_info()["used_memory"])
    with changed_redis(stage, maxmemory_policy="volatile-ttl", maxmemory=used - 500_000):
        yield


@causes("RedisPersistenceFailing")
def kill_redis_while_it_saves(stage: Stage) -> Iterator[None]:
    """Its child process, which writes the file."""
    (pid,) = stage.list_pids("redis")
    with changed_redis(stage, rdb_key_save_delay=1_000_000) as redis:
        redis.call("BGSAVE")
        stage.system.wait_until("a child of Redis", lambda: bool(psutil.Process(pid).children()))
        for child in psutil.Process(pid).children():
            child.kill()
        yield
    with stage.system.open_redis() as redis:
        redis.call("BGSAVE")


@causes("TargetDown")
def kill_a_trainer(stage: Stage) -> Iterator[None]:
    stage.system.kill("trainer-0")
    yield
    stage.system.restart()


@causes("NotReady")
def start_a_validator_without_kafka(stage: Stage) -> Iterator[None]:
    proxy = stage.system.detours["validator-3"]
    stage.system.kill("validator-3")
    proxy.cut()
    stage.system.start("validator-3")
    yield
    proxy.heal()


@causes("CertificateExpiresSoon")
def start_a_trainer_with_an_old_certificate(stage: Stage) -> Iterator[None]:
    tls = build_tls(build_authority(stage.moods.with_name("authority")), "trainer", days=2)
    stage.system.kill("trainer-0")
    files = {f"FLOBC_GRPC_{name.upper()}": str(getattr(tls, name)) for name in ("ca", "certificate", "key")}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(local_system, "build_access_variables", lambda *given: build_access_variables(*given) | files)
        stage.system.start("trainer-0")
    yield
    stage.system.kill("trainer-0")
    stage.system.restart()


@causes("NodeHindered")
def blind_a_validator(stage: Stage) -> Iterator[None]:
    with in_mood(stage.moods, "blind", *stage.list_pids("validator-6")):
        yield


@contextmanager
def in_background(work: Callable[[], None], ending: threading.Event) -> Iterator[None]:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    try:
        yield
    finally:
        ending.set()
        thread.join()


@pytest.mark.soak
@pytest.mark.parametrize("alert", CAUSES)
def test_an_alert_fires_by_its_cause_and_ends_with_it(stage: Stage, alert: str) -> None:
    stage.wait_for(alert, fires=False)
    with contextmanager(CAUSES[alert])(stage):
        fired_s = stage.wait_for(alert, fires=True)
    ended_s = stage.wait_for(alert, fires=False)
    stage.system.wait_for_blocks(2)
    print(f"{alert}: fires after {fired_s:.0f} s, ends after {ended_s:.0f} s")


def test_every_alert_has_a_cause() -> None:
    groups = [group for path in RULES for group in yaml.safe_load(path.read_text())["groups"]]
    assert set(CAUSES) == {rule["alert"] for group in groups for rule in group["rules"] if "alert" in rule}
