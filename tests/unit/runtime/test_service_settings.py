"""What a service is told at its start: each wrong or missing variable is one sentence that names it."""

import io
import json
import logging
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from flobc.adapters.memory_stores import MemoryModels
from flobc.chain.genesis_file import load_genesis_file
from flobc.errors import PACKAGES, DataError, TransientError, UsageError
from flobc.node.peer_fetching import FetchedModels
from flobc.ports.topics import get_topic_names
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import get_chain_id
from flobc.runtime import service_logs
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.main import EXIT_STOPPED, EXIT_USAGE, describe_settings, run_service
from flobc.runtime.service_logs import JsonFormatter, set_up_logging
from flobc.runtime.settings import (
    ExperimentSettings,
    LearnerSettings,
    LedgerSettings,
    ServiceSettings,
    TrainerSettings,
    ValidatorSettings,
    build_variables,
    find_validator_addresses,
    load_settings,
    split_addresses,
)
from tests.support.dialogue import build_genesis, digest
from tests.support.selection import slow_except

KINDS: list[type[ServiceSettings]] = [TrainerSettings, ValidatorSettings, LedgerSettings]
GOOD = {
    "GENESIS": "chain/genesis",
    "DATA": "node",
    "KAFKA": "localhost:9092",
    "KEY": "node.key",
    "INDEX": "1",
    "SHARDS": "4",
    "LEDGERS": "localhost:7001",
    "VALIDATORS": "localhost:7002",
    "REDIS": "localhost:6379",
}
REQUIRED = [(kind, name) for kind in KINDS for name, field in kind.model_fields.items() if field.is_required()]
WRONG = [
    ("INDEX", "one"),
    ("INDEX", "-1"),
    ("SHARDS", "-1"),
    ("SHARDS", "1.5"),
    ("SEED", "s3cret"),
    ("KEEP_PAYLOADS", "?"),
]


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)  # a service locks its data directory
    for name, value in GOOD.items():
        monkeypatch.setenv(f"FLOBC_{name}", value)


@pytest.fixture(autouse=True)
def logs() -> Iterator[None]:
    loggers = [logging.getLogger(name) for name in (None, *PACKAGES)]
    handlers, levels = loggers[0].handlers[:], [logger.level for logger in loggers]
    yield
    loggers[0].handlers[:] = handlers
    for logger, level in zip(loggers, levels, strict=True):
        logger.setLevel(level)


def require_one_sentence(message: str, name: str) -> None:
    assert message.startswith(f"FLOBC_{name} ")
    assert message.endswith(".")
    assert "\n" not in message
    assert "pydantic" not in message


@pytest.mark.parametrize("kind", KINDS)
def test_good_settings_are_taken(kind: type[ServiceSettings]) -> None:
    settings = load_settings(kind)
    assert settings.genesis == Path("chain/genesis")
    assert settings.kafka == "localhost:9092"


@pytest.mark.parametrize(("kind", "name"), REQUIRED)
def test_a_missing_variable_is_one_sentence(
    kind: type[ServiceSettings], name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(f"FLOBC_{name.upper()}")
    with pytest.raises(UsageError) as caught:
        load_settings(kind)
    require_one_sentence(str(caught.value), name.upper())
    assert "required" in str(caught.value)
    assert str(kind.model_fields[name].description) in str(caught.value)


@pytest.mark.parametrize(("name", "value"), WRONG)
def test_a_wrong_variable_is_one_sentence(name: str, value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(f"FLOBC_{name}", value)
    with pytest.raises(UsageError) as caught:
        load_settings(ValidatorSettings)
    require_one_sentence(str(caught.value), name)
    assert "s3cret" not in str(caught.value)


def test_a_missing_shard_is_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_INDEX", "4")
    with pytest.raises(UsageError) as caught:
        load_settings(LearnerSettings).get_shard_assignment()
    require_one_sentence(str(caught.value), "INDEX")
    monkeypatch.setenv("FLOBC_INDEX", "3")
    place = load_settings(LearnerSettings).get_shard_assignment()
    assert (place.index, place.shards, place.partition, place.seed) == (3, 4, "iid", 0)


def test_a_process_of_several_trainers_has_the_next_shards(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FLOBC_SHARDS", "5")
    monkeypatch.setenv("FLOBC_TRAINERS_PER_PROCESS", "3")
    monkeypatch.setenv("FLOBC_KEY", "keys/trainer-{index}")
    settings = load_settings(TrainerSettings)
    assert list(settings.list_indices()) == [3, 4]
    assert settings.get_shard_assignment().index == 3
    assert [settings.get_key_path(index) for index in (3, 4)] == [Path("keys/trainer-3"), Path("keys/trainer-4")]
    monkeypatch.setenv("FLOBC_KEY", "node.key")
    with pytest.raises(UsageError) as caught:
        load_settings(TrainerSettings).get_key_path(3)
    require_one_sentence(str(caught.value), "KEY")
    monkeypatch.setenv("FLOBC_INDEX", "2")
    with pytest.raises(UsageError) as caught:
        load_settings(TrainerSettings).list_indices()
    require_one_sentence(str(caught.value), "INDEX")
    monkeypatch.setenv("FLOBC_TRAINERS_PER_PROCESS", "0")
    with pytest.raises(UsageError) as caught:
        load_settings(TrainerSettings)
    require_one_sentence(str(caught.value), "TRAINERS_PER_PROCESS")


def test_settings_do_not_change() -> None:
    settings = load_settings(LedgerSettings)
    with pytest.raises(ValueError, match="frozen"):
        settings.redis = "localhost:1"


@pytest.mark.parametrize(
    ("text", "addresses"),
    [("", ()), (" , ", ()), ("a:1", ("a:1",)), ("a:1, b:2,", ("a:1", "b:2")), ("[::1]:7", ("[::1]:7",))],
)
def test_lists_of_addresses(text: str, addresses: tuple[str, ...]) -> None:
    assert split_addresses(text) == addresses


@pytest.mark.parametrize("kind", KINDS)
def test_help_names_every_variable(kind: type[ServiceSettings]) -> None:
    text = describe_settings("Is a node.", kind)
    for name, field in kind.model_fields.items():
        assert f"FLOBC_{name.upper()} " in text
        assert str(field.description) in text


def start_service(error: Exception | None = None, arguments: tuple[str, ...] = ()) -> int:
    def run(settings: ServiceSettings, loop: EventLoop) -> None:
        loop.stop()
        loop.run()
        if error is not None:
            raise error

    return run_service("flobc-node", "Is a node.", LedgerSettings, run, arguments=arguments)


@pytest.fixture
def signals() -> Iterator[None]:
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.usefixtures("signals")
def test_exit_codes_say_what_to_do(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    assert start_service() == 0
    assert start_service(UsageError("There is no such chain; give another one.")) == EXIT_USAGE
    assert start_service(TransientError("Redis is away; start it.", 1.0)) == EXIT_STOPPED
    errors = [line for line in capsys.readouterr().err.splitlines() if line.startswith("flobc-node: ")]
    assert errors == [
        "flobc-node: There is no such chain; give another one.",
        "flobc-node: Redis is away; start it.",
    ]
    monkeypatch.setenv("FLOBC_LOG_LEVEL", "LOUD")
    assert start_service() == EXIT_USAGE
    assert "FLOBC_LOG_LEVEL 'LOUD'" in capsys.readouterr().err
    monkeypatch.delenv("FLOBC_REDIS")
    assert start_service() == EXIT_USAGE
    assert capsys.readouterr().err.count("\n") == 1


def test_arguments_are_answered_with_help(capsys: pytest.CaptureFixture[str]) -> None:
    for argument, code in (("--help", 0), ("--port", EXIT_USAGE)):
        with pytest.raises(SystemExit) as ended:
            start_service(arguments=(argument,))
        assert ended.value.code == code
    assert "".join(capsys.readouterr()).count("usage: flobc-node") == 2


def test_each_log_line_is_one_json_object() -> None:
    stream = io.StringIO()
    handler = logging.StreamHandler(stream)
    handler.setFormatter(JsonFormatter())
    own = logging.getLogger("flobc.test")
    own.addHandler(handler)
    try:
        own.warning('block %d\nis "there"', 3, extra={"height": 3})
        try:
            raise ValueError("bad")
        except ValueError:
            own.exception("broken")
    finally:
        own.removeHandler(handler)
    first, second = map(json.loads, stream.getvalue().splitlines())
    assert (first["message"], first["level"], first["height"]) == ('block 3\nis "there"', "warning", 3)
    assert first["time"].endswith("Z")
    assert "ValueError: bad" in second["error"]


@pytest.mark.parametrize(
    "waits", slow_except(["loop.run()", "loop.stopping.wait()"], "loop.run()"), ids=["at work", "while it starts"]
)
def test_a_thread_that_dies_ends_its_service(waits: str) -> None:
    program = f"""
import sys, threading
from flobc.runtime.main import run_service
from flobc.runtime.settings import LedgerSettings

def run(settings, loop):
    threading.Thread(target=lambda: {{}}["lost"], name="reader").start()
    {waits}

sys.exit(run_service("flobc-node", "Is a node.", LedgerSettings, run, arguments=[]))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    *lines, last = done.stderr.splitlines()
    assert done.returncode == EXIT_STOPPED
    assert last == "flobc-node: The thread reader died (KeyError: 'lost'), so this service ends; start it again."
    assert any("Traceback" in json.loads(line).get("error", "") for line in lines)


def test_a_signal_while_the_service_stops_does_not_hang_it() -> None:
    program = """
import signal, sys, threading
from flobc.runtime.main import run_service
from flobc.runtime.settings import LedgerSettings

def interrupt(frame, event, argument):
    if frame.f_code is threading.Condition.notify_all.__code__:  # an event's lock is held
        sys.settrace(None)
        signal.raise_signal(signal.SIGTERM)

def run(settings, loop):
    sys.settrace(interrupt)
    loop.stop()
    assert sys.gettrace() is None

sys.exit(run_service("flobc-node", "Is a node.", LedgerSettings, run, arguments=[]))
"""
    subprocess.run([sys.executable, "-c", program], timeout=60, check=True)


@pytest.mark.slow
def test_a_stuck_job_does_not_keep_a_failed_service_alive() -> None:
    program = """
import threading
from flobc.errors import FlobcError
from flobc.runtime import main
from flobc.runtime.settings import LedgerSettings

def run(settings, loop):
    loop.repeat(lambda: (loop.fail(FlobcError("It cannot continue.")), threading.Event().wait()))
    loop.run()

main.DRAIN_S = 0.1
main.run_service("flobc-node", "A node.", LedgerSettings, run, arguments=())
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == EXIT_STOPPED
    assert "It cannot continue." in done.stderr


def test_what_libraries_print_becomes_lines_of_the_log() -> None:
    program = r"""
import logging, sys, warnings
from flobc.runtime.main import run_service
from flobc.runtime.settings import LedgerSettings

def run(settings, loop):
    print("loading", "weights")
    sys.stderr.write("\r 10%|#\r")
    sys.stderr.write("100%|##")
    sys.stderr.write("\n")
    warnings.warn("this is old")
    own = logging.getLogger("a library")
    own.addHandler(logging.StreamHandler())
    own.propagate = False
    own.warning("its own handler")
    sys.stdout.reconfigure(line_buffering=True)
    sys.stdout.buffer.write(b"as bytes\n")
    logging.getLogger().addHandler(logging.StreamHandler())
    logging.warning("to every handler")
    print("without an end", end="")

sys.exit(run_service("flobc-node", "Is a node.", LedgerSettings, run, arguments=[]))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True)
    messages = [json.loads(line)["message"] for line in done.stderr.splitlines()]
    assert done.stdout == ""
    assert {"loading weights", "100%|##", "its own handler", "as bytes", "without an end"} <= set(messages)
    assert messages.count("to every handler") <= 2, "a record and its echo"
    assert any("this is old" in message for message in messages)


def test_other_libraries_log_only_warnings_and_errors() -> None:
    set_up_logging("DEBUG")
    assert logging.getLogger("flobc").isEnabledFor(logging.DEBUG)
    assert logging.getLogger("flobc_validator.service").isEnabledFor(logging.DEBUG)
    assert not logging.getLogger("another").isEnabledFor(logging.INFO)
    assert not logging.getLogger("kafka.cluster").isEnabledFor(logging.ERROR)
    assert logging.getLogger("kafka.net.selector").isEnabledFor(logging.ERROR), "a task of its own that died"


def test_a_genesis_that_is_missing_or_damaged_is_one_sentence(tmp_path: Path) -> None:
    genesis = build_genesis()
    path = tmp_path / "genesis"
    with pytest.raises(DataError, match="no usable genesis"):
        load_genesis_file(path)
    path.write_bytes(encode(genesis)[:-1])
    with pytest.raises(DataError, match="no usable genesis"):
        load_genesis_file(path)
    path.write_bytes(encode(genesis))
    assert load_genesis_file(path) == genesis
    log, updates = get_topic_names(genesis)
    assert log != updates
    assert get_chain_id(genesis).hex()[:16] in log


def test_waits_for_what_is_not_ready_until_it_is_or_until_stopped() -> None:
    loop, attempts = EventLoop(), []

    def attempt() -> None:
        attempts.append(1)
        if len(attempts) == 2:
            loop.stopping.set()
        raise TransientError("it is away", 0.01)

    assert loop.wait_for("it", lambda: None)
    assert not loop.wait_for("it", attempt)
    assert len(attempts) == 2


def test_a_failure_ends_the_loop_and_is_raised_once() -> None:
    loop = EventLoop()
    first = DataError("the first; look at it")
    loop.scheduler.post(lambda: loop.fail(first))
    loop.scheduler.post(lambda: loop.fail(DataError("the second; look at it")))
    with pytest.raises(DataError, match="the first"):
        loop.run()
    assert loop.stopping.is_set()


def test_models_are_asked_for_until_they_are_there_and_kept() -> None:
    model, asked = np.arange(3, dtype=np.float32), []

    def fetch(wanted: bytes) -> np.ndarray | None:
        asked.append(wanted)
        if len(asked) == 1:
            raise TransientError("nobody is there", 0.01)
        return model if len(asked) > 2 else None

    stopping = threading.Event()
    stopping.wait = lambda timeout=None: False  # type: ignore[method-assign]  # waits no time
    models = FetchedModels(MemoryModels(), fetch, stopping)
    assert models.get(digest("model")) is model
    assert models.get(digest("model")) is model
    assert asked == [digest("model")] * 3


def test_a_stop_ends_the_waiting_for_a_model() -> None:
    stopping = threading.Event()
    stopping.set()
    assert FetchedModels(MemoryModels(), lambda _: None, stopping).get(digest("model")) is None
    assert FetchedModels(MemoryModels(), None, threading.Event()).get(digest("model")) is None


def test_recent_models_are_few() -> None:
    models = MemoryModels(3)
    vectors = [np.full(2, number, dtype=np.float32) for number in range(5)]
    for number, vector in enumerate(vectors):
        models.put(digest(number), vector)
    held = [number for number in range(len(vectors)) if models.get(digest(number)) is not None]
    assert held == list(range(2, len(vectors)))
    models.keep_only(frozenset([digest(held[-1])]))
    assert [number for number in held if models.get(digest(number)) is not None] == held[-1:]


def test_trainers_beyond_the_last_shard_may_have_the_first_ones_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each keeps its own number, so it has its own key and trains differently from whom it shares a shard with."""
    monkeypatch.setenv("FLOBC_SHARDS", "5")
    monkeypatch.setenv("FLOBC_TRAINERS_PER_PROCESS", "2")
    monkeypatch.setenv("FLOBC_INDEX", "6")
    with pytest.raises(UsageError):
        load_settings(TrainerSettings).list_indices()
    monkeypatch.setenv("FLOBC_REUSE_SHARDS", "true")
    settings = load_settings(TrainerSettings)
    assert list(settings.list_indices()) == [12, 13]
    assert settings.get_shard_assignment().index == 2


def test_a_log_file_keeps_its_newest_half(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_logs, "MAX_LOG_BYTES", 1_000)
    path = tmp_path / "log"
    with path.open("ab", buffering=0) as log:
        for number in range(90):
            log.write(b"line %03d\n" % number)
        service_logs.cut_log(log.fileno())
        assert len(path.read_bytes().splitlines()) == 90, "it was not yet full"
        for number in range(90, 200):
            log.write(b"line %03d\n" % number)
        service_logs.cut_log(log.fileno())
        log.write(b"line 200\n")
    lines = path.read_text().splitlines()
    assert lines == [f"line {number:03}" for number in range(201 - len(lines), 201)]
    assert 400 < path.stat().st_size < 600


def test_the_validators_addresses_follow_a_file(tmp_path: Path) -> None:
    path = tmp_path / "validators"
    with pytest.raises(UsageError, match="unreadable or empty"):
        find_validator_addresses(f"file:{path}")
    path.write_text("a:1,b:2")
    read = find_validator_addresses(f"file:{path}")
    assert callable(read)
    assert read() == ["a:1", "b:2"]
    path.write_text("a:1\nc:3\n")
    assert read() == ["a:1", "c:3"]


@pytest.mark.usefixtures("signals")
def test_an_error_in_own_code_is_one_line_with_its_place(capsys: pytest.CaptureFixture[str]) -> None:
    assert start_service(KeyError("age")) == EXIT_USAGE
    assert f"flobc-node: The task's own code failed (KeyError: 'age', {__file__}:" in capsys.readouterr().err


@pytest.mark.usefixtures("signals")
def test_an_error_without_own_code_keeps_its_traceback() -> None:
    """A built-in function adds no line of this file to the traceback."""
    broken: Any = getattr
    with pytest.raises(TypeError, match="attribute name must be string"):
        run_service("flobc-node", "Is a node.", LedgerSettings, broken, arguments=())


def test_built_variables_are_read_back_as_their_values(monkeypatch: pytest.MonkeyPatch) -> None:
    values = {"genesis": Path("g"), "data": Path("d"), "key": Path("k"), "kafka": "k:1", "ledgers": "l:1"}
    values |= {"index": 0, "shards": 2, "keep_updates": True, "dp_epsilon": float("inf"), "invitation": None}
    for name, text in build_variables(ExperimentSettings, **values, attacks=["sign_flip@[0]"]).items():
        monkeypatch.setenv(name, text)

    settings = load_settings(ExperimentSettings)
    assert {name: getattr(settings, name) for name in values} == values
    assert settings.attacks == ("sign_flip@[0]",)


@pytest.mark.parametrize("value", [1, None])
def test_no_variable_is_built_that_the_service_would_ignore(value: int | None) -> None:
    with pytest.raises(TypeError, match="LedgerSettings has no field rounds"):
        build_variables(LedgerSettings, rounds=value)
