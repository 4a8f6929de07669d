"""Users, passwords and TLS files of a service: what does not go together is one sentence, and no secret is shown."""

import logging
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.adapters.kafka import TokenEndpoint
from flobc.errors import PACKAGES, UsageError
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.main import EXIT_USAGE, describe_settings, run_service
from flobc.runtime.settings import LedgerSettings, TrainerSettings, load_settings

SECRET = "s3cret-word"
GOOD = {
    "GENESIS": "genesis",
    "DATA": "node",
    "KAFKA": "kafka:9093",
    "REDIS": "rediss://redis:6379",
    "VALIDATORS": "validator:7000",
}
SASL = {"KAFKA_SECURITY": "SASL_SSL", "KAFKA_USER": "ledger-0", "KAFKA_PASSWORD": SECRET}
OAUTH = {"KAFKA_SECURITY": "sasl_ssl", "KAFKA_SASL_MECHANISM": "oauthbearer"}
GRANT = {**SASL, **OAUTH, "KAFKA_TOKEN_URL": "https://login.example.org/token"}
FILES = ("ca", "certificate", "key", "empty")


@pytest.fixture(autouse=True)
def here(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    for name in [name for name in os.environ if name.startswith("FLOBC_")]:
        monkeypatch.delenv(name)
    for name in FILES:
        (tmp_path / name).touch()
    (tmp_path / "password").write_text(f"{SECRET}\n")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def load(monkeypatch: pytest.MonkeyPatch, **given: str) -> LedgerSettings:
    for name, value in (GOOD | given).items():
        monkeypatch.setenv(f"FLOBC_{name}", value)
    return load_settings(LedgerSettings)


def test_nothing_given_is_no_security(monkeypatch: pytest.MonkeyPatch) -> None:
    """What a template leaves empty was not given either."""
    for given in ({}, {"KAFKA_USER": "", "KAFKA_CA": "", "KAFKA_PASSWORD": "", "GRPC_KEY": "", "REDIS_KEY": ""}):
        settings = load(monkeypatch, **given)
        kafka = settings.build_kafka("ledger")
        assert (kafka.security_protocol, kafka.sasl_mechanism, kafka.sasl_username) == ("PLAINTEXT", None, None)
        assert settings.build_tls() is None


def test_sasl_has_a_default_mechanism(monkeypatch: pytest.MonkeyPatch) -> None:
    kafka = load(monkeypatch, **SASL, KAFKA_CA="ca").build_kafka("ledger")
    assert (kafka.security_protocol, kafka.sasl_mechanism) == ("SASL_SSL", "SCRAM-SHA-512")
    assert (kafka.sasl_username, kafka.sasl_password, kafka.tls_ca_file) == ("ledger-0", SECRET, Path("ca"))
    kafka = load(monkeypatch, **SASL, KAFKA_SASL_MECHANISM="scram-sha-256").build_kafka("ledger")
    assert kafka.sasl_mechanism == "SCRAM-SHA-256"


def test_oauth_takes_the_user_as_its_client(monkeypatch: pytest.MonkeyPatch) -> None:
    extensions = "logicalCluster=lkc-1, identityPoolId=pool-2"
    kafka = load(monkeypatch, **GRANT, KAFKA_TOKEN_SCOPE="kafka", KAFKA_SASL_EXTENSIONS=extensions).build_kafka(
        "ledger"
    )
    assert kafka.token_source == TokenEndpoint(GRANT["KAFKA_TOKEN_URL"], "ledger-0", SECRET, "kafka")
    provider = kafka.build_options()["sasl_oauth_token_provider"]
    assert provider.extensions() == {"logicalCluster": "lkc-1", "identityPoolId": "pool-2"}
    assert SECRET not in repr(kafka)


def test_a_certificate_for_kafka(monkeypatch: pytest.MonkeyPatch) -> None:
    files = {"KAFKA_CA": "ca", "KAFKA_CERTIFICATE": "certificate", "KAFKA_KEY": "key"}
    kafka = load(monkeypatch, KAFKA_SECURITY="ssl", **files).build_kafka("ledger")
    assert (kafka.security_protocol, kafka.sasl_mechanism) == ("SSL", None)
    assert (kafka.tls_certificate_file, kafka.tls_key_file) == (Path("certificate"), Path("key"))


def test_a_password_from_a_file_ends_with_its_line(monkeypatch: pytest.MonkeyPatch) -> None:
    given = {"KAFKA_SECURITY": "sasl_plaintext", "KAFKA_USER": "u", "KAFKA_PASSWORD_FILE": "password"}
    settings = load(monkeypatch, **given, REDIS_USER="ledger", REDIS_PASSWORD_FILE="password")
    assert settings.build_kafka("ledger").sasl_password == SECRET
    redis = settings.build_redis("chain")
    assert (redis.user, redis.password, redis.tls) == ("ledger", SECRET, True)


def test_redis_takes_its_user_from_the_address_as_well(monkeypatch: pytest.MonkeyPatch) -> None:
    redis = load(monkeypatch, REDIS=f"rediss://ledger:{SECRET}@redis", REDIS_CA="ca").build_redis("chain")
    assert (redis.user, redis.password, redis.tls_ca) == ("ledger", SECRET, Path("ca"))


def test_the_files_of_mutual_tls(monkeypatch: pytest.MonkeyPatch) -> None:
    tls = load(monkeypatch, GRPC_CA="ca", GRPC_CERTIFICATE="certificate", GRPC_KEY="key").build_tls()
    assert tls is not None
    assert (tls.ca, tls.certificate, tls.key) == (Path("ca"), Path("certificate"), Path("key"))


WRONG: list[tuple[dict[str, str], str]] = [
    ({"KAFKA_SECURITY": "tls"}, "FLOBC_KAFKA_SECURITY"),
    ({"KAFKA_USER": "u", "KAFKA_PASSWORD": SECRET}, "FLOBC_KAFKA_USER"),
    ({"KAFKA_PASSWORD_FILE": "password"}, "FLOBC_KAFKA_PASSWORD_FILE"),
    ({"KAFKA_CA": "ca"}, "FLOBC_KAFKA_CA"),
    ({"KAFKA_SECURITY": "ssl", "KAFKA_SASL_MECHANISM": "PLAIN"}, "FLOBC_KAFKA_SASL_MECHANISM"),
    ({"KAFKA_SECURITY": "ssl", "KAFKA_KEY": "key"}, "FLOBC_KAFKA_CERTIFICATE"),
    ({"KAFKA_SECURITY": "ssl", "KAFKA_CERTIFICATE": "certificate"}, "FLOBC_KAFKA_KEY"),
    ({"KAFKA_SECURITY": "sasl_ssl", "KAFKA_USER": "u"}, "FLOBC_KAFKA_PASSWORD_FILE"),
    ({"KAFKA_SECURITY": "sasl_ssl", "KAFKA_PASSWORD": SECRET}, "FLOBC_KAFKA_USER"),
    ({**SASL, "KAFKA_PASSWORD_FILE": "password"}, "FLOBC_KAFKA_PASSWORD_FILE"),
    ({**SASL, "KAFKA_PASSWORD": "", "KAFKA_PASSWORD_FILE": "absent"}, "absent"),
    ({**SASL, "KAFKA_PASSWORD": "", "KAFKA_PASSWORD_FILE": "empty"}, "empty"),
    ({**SASL, "KAFKA_SASL_MECHANISM": "MD5"}, "FLOBC_KAFKA_SASL_MECHANISM"),
    ({"KAFKA_TOPIC_PREFIX": "team a/"}, "FLOBC_KAFKA_TOPIC_PREFIX"),
    ({"KAFKA_TOKEN_FILE": "password"}, "FLOBC_KAFKA_TOKEN_FILE"),
    ({**SASL, "KAFKA_TOKEN_SCOPE": "kafka"}, "FLOBC_KAFKA_SASL_MECHANISM=OAUTHBEARER"),
    ({**SASL, "KAFKA_TOKEN_CA": __file__}, "FLOBC_KAFKA_SASL_MECHANISM=OAUTHBEARER"),
    (OAUTH, "FLOBC_KAFKA_TOKEN_URL or FLOBC_KAFKA_TOKEN_FILE"),
    ({**GRANT, "KAFKA_TOKEN_FILE": "password"}, "remove one of the two"),
    ({**GRANT, "KAFKA_USER": ""}, "FLOBC_KAFKA_USER"),
    ({**GRANT, "KAFKA_TOKEN_URL": f"https://client:{SECRET}@login.example.org"}, "FLOBC_KAFKA_TOKEN_URL"),
    ({**GRANT, "KAFKA_TOKEN_URL": "login.example.org/token"}, "FLOBC_KAFKA_TOKEN_URL"),
    ({**GRANT, "KAFKA_TOKEN_URL": "https://login.example.org:port"}, "FLOBC_KAFKA_TOKEN_URL"),
    ({**GRANT, "KAFKA_SASL_EXTENSIONS": "logicalCluster"}, "FLOBC_KAFKA_SASL_EXTENSIONS"),
    ({**GRANT, "KAFKA_SASL_EXTENSIONS": "auth=x"}, "FLOBC_KAFKA_SASL_EXTENSIONS"),
    ({"REDIS": "redis:6379", "REDIS_CA": "ca"}, "FLOBC_REDIS_CA"),
    ({"REDIS_USER": "ledger"}, "FLOBC_REDIS_PASSWORD_FILE"),
    ({"REDIS": f"rediss://a:{SECRET}@redis", "REDIS_USER": "b", "REDIS_PASSWORD": SECRET}, "FLOBC_REDIS_USER"),
    ({"REDIS_KEY": "key"}, "FLOBC_REDIS_CERTIFICATE"),
    ({"GRPC_CA": "ca"}, "FLOBC_GRPC_CERTIFICATE"),
    ({"GRPC_CERTIFICATE": "certificate", "GRPC_KEY": "key"}, "FLOBC_GRPC_CA"),
]


@pytest.mark.parametrize(("given", "named"), WRONG)
def test_inconsistent_settings_are_refused_in_one_sentence(
    given: dict[str, str], named: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(UsageError) as refused:
        load(monkeypatch, **given)
    sentence = str(refused.value)
    assert named in sentence
    assert sentence.startswith("FLOBC_")
    assert sentence.endswith(".")
    assert "\n" not in sentence
    assert SECRET not in sentence


def test_no_secret_is_printed(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = load(monkeypatch, **SASL, REDIS=f"rediss://ledger:{SECRET}@redis")
    shown = f"{settings!r} {settings} {settings.build_kafka('ledger')!r} {settings.build_redis('chain')!r}"
    assert SECRET not in shown + describe_settings("Is one.", LedgerSettings)


@pytest.fixture
def preserved() -> Iterator[None]:
    """A service sets up logging and signals; here they are as before."""
    loggers = [logging.getLogger(name) for name in (None, *PACKAGES)]
    handlers, levels = loggers[0].handlers[:], [logger.level for logger in loggers]
    yield
    loggers[0].handlers[:] = handlers
    for logger, level in zip(loggers, levels, strict=True):
        logger.setLevel(level)


def serve_with(*arguments: str) -> tuple[int, list[LedgerSettings]]:
    """What a service comes to, and the settings that it was started with."""
    taken: list[LedgerSettings] = []

    def run(settings: LedgerSettings, loop: EventLoop) -> None:
        taken.append(settings)
        loop.stop()
        loop.run()

    return run_service("flobc-ledger", "Is one.", LedgerSettings, run, arguments=arguments), taken


def write_file(path: Path, *more: str) -> None:
    lines = ["# a ledger", "", *(f"FLOBC_{name}={value}" for name, value in GOOD.items()), *more]
    path.write_text("\n".join(lines))


@pytest.mark.parametrize("way", ["two words", "one word", "variable"])
def test_settings_from_a_file_and_the_environment_wins(
    way: str, here: Path, monkeypatch: pytest.MonkeyPatch, preserved: None
) -> None:
    """A file may also hold what another role needs."""
    write_file(here / "ledger.env", "FLOBC_LISTEN=127.0.0.1:7000", 'FLOBC_LOG_LEVEL="ERROR"', "FLOBC_LEDGERS=l:1")
    monkeypatch.setenv("FLOBC_LISTEN", "127.0.0.1:8000")
    arguments = {"two words": ("--settings", "ledger.env"), "one word": ("--settings=ledger.env",)}.get(way, ())
    if way == "variable":
        monkeypatch.setenv("FLOBC_SETTINGS", "ledger.env")
    code, taken = serve_with(*arguments)
    assert code == 0
    assert [(settings.listen, settings.log_level, settings.kafka) for settings in taken] == [
        ("127.0.0.1:8000", "ERROR", "kafka:9093")
    ]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (f"FLOBC_KAFKA_PASWORD={SECRET}", "did you mean 'FLOBC_KAFKA_PASSWORD'"),
        (SECRET, "does not have the form NAME=VALUE"),
        ("PATH=/bin", "not a setting"),
    ],
)
def test_a_mistyped_line_is_named_by_its_number(
    line: str, words: str, here: Path, capsys: pytest.CaptureFixture[str], preserved: None
) -> None:
    write_file(here / "ledger.env", line)
    assert serve_with("--settings", "ledger.env") == (EXIT_USAGE, [])
    message = capsys.readouterr().err
    assert message.count("\n") == 1
    assert f"line {len(GOOD) + 3} of" in message.lower()
    assert words in message
    assert SECRET not in message


def test_a_file_that_is_not_there(capsys: pytest.CaptureFixture[str], preserved: None) -> None:
    assert serve_with("--settings", "absent.env") == (EXIT_USAGE, [])
    assert "absent.env cannot be read" in capsys.readouterr().err
    with pytest.raises(SystemExit, match="2"):
        serve_with("--settings")
    assert "usage: flobc-ledger [-h] [--settings PATH]" in capsys.readouterr().err


def test_a_trainer_has_nothing_to_do_with_redis() -> None:
    assert not [name for name in TrainerSettings.model_fields if name.startswith("redis")]
