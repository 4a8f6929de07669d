"""Which topic a broker's policy leaves us. ``tests/integration/test_managed_servers.py`` has a real policy."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from flobc.adapters.kafka.topic_settings import BROKERS_CHOICE, Answer, NewTopic, Offer, list_settings, negotiate

DEFAULTS = {
    "cleanup.policy": "delete",
    "compression.type": "producer",
    "max.message.bytes": "1048588",
    "retention.bytes": "-1",
    "retention.ms": "604800000",
}
Rule = Callable[[NewTopic], bool]


def ask(*rules: Rule, retention_s: float | None = None, partitions: tuple[int, ...] = (1,), **defaults: str) -> Offer:
    """Negotiate with three brokers, whose topics have 6 partitions and 2 copies by default."""

    def try_out(request: NewTopic) -> Answer:
        request = replace(request, copies=2) if request.copies == BROKERS_CHOICE else request
        request = replace(request, partitions=6) if request.partitions == BROKERS_CHOICE else request
        if not all(rule(request) for rule in rules):
            return Answer("not allowed")
        return Answer(None, request.copies, {**DEFAULTS, **defaults, **request.configs})

    return negotiate(try_out, partitions, 3, list_settings(retention_s))


def at_least(name: str, least: int) -> Rule:
    return lambda request: int(request.configs.get(name, least)) >= least


def fixed(*names: str) -> Rule:
    return lambda request: not set(names) & set(request.configs)


def test_without_a_policy_the_topic_saves_disk() -> None:
    assert ask().request.configs["segment.bytes"] == str(16 << 20)
    assert ask(retention_s=600).request.configs["segment.ms"] == "600000"


def test_a_minimum_gets_the_next_larger_value_and_costs_no_other_setting() -> None:
    assert ask(at_least("segment.bytes", 50 << 20)).request.configs == {
        **ask().request.configs,
        "segment.bytes": str(64 << 20),
    }
    configs = ask(
        at_least("retention.ms", 3_600_000), at_least("segment.ms", 14_400_000), retention_s=600
    ).request.configs
    assert (configs["retention.ms"], configs["segment.ms"]) == ("3600000", "14400000")


def test_a_policy_that_fixes_everything_is_accepted_if_its_defaults_are_enough() -> None:
    offer = ask(lambda request: not request.configs, retention_s=600)
    assert (offer.answer.refusal, offer.request.configs, offer.list_missing()) == (None, {}, [])


def test_all_needed_settings_that_are_refused_are_named() -> None:
    defaults = {"retention.bytes": "1000", "compression.type": "zstd"}
    offer = ask(fixed("retention.ms", "segment.bytes", "cleanup.policy", *defaults), **defaults)
    assert [each.name for each in offer.list_missing()] == ["retention.ms", "retention.bytes", "compression.type"]


@pytest.mark.parametrize("name", ["min.insync.replicas", "retention.ms", "max.message.bytes"])
def test_a_policy_may_insist_on_a_setting(name: str) -> None:
    offer = ask(lambda request: name in request.configs, fixed("flush.messages"))
    assert offer.answer.refusal is None
    assert [each.name for each in offer.refused] == ["flush.messages"]


@pytest.mark.parametrize(
    ("name", "least", "retention_s"), [("segment.bytes", 50 << 20, None), ("retention.ms", 3_600_000, 600)]
)
def test_a_policy_may_insist_on_a_minimum(name: str, least: int, retention_s: float | None) -> None:
    offer = ask(lambda request: int(request.configs.get(name, 0)) >= least, retention_s=retention_s)
    assert (offer.answer.refusal, offer.refused) == (None, {})
    assert int(offer.request.configs[name]) < 2 * least


def test_invalid_policy_that_insists_on_a_limited_retention_has_its_other_objections_named_too() -> None:
    small = {"max.message.bytes": "1000"}
    offer = ask(lambda request: int(request.configs.get("retention.ms", 0)) > 0, fixed(*small), **small)
    assert [each.name for each in offer.list_missing()] == ["retention.ms", "max.message.bytes"]


def test_invalid_retention_is_not_left_to_a_default_that_the_broker_does_not_tell() -> None:
    """Kafka tells the settings of a new topic only to a user with the right DescribeConfigs."""
    offer = ask(fixed("retention.ms", "compression.type"))
    untold = replace(offer, answer=Answer(None, 3))
    assert [each.name for each in untold.list_missing()] == ["retention.ms"]


def test_a_policy_may_fix_copies_and_partitions() -> None:
    offer = ask(lambda request: (request.partitions, request.copies) == (6, 2), partitions=(8, BROKERS_CHOICE))
    assert (offer.answer.refusal, offer.request.configs["min.insync.replicas"]) == (None, "1")


def test_invalid_topic_has_the_broker_s_reason() -> None:
    assert ask(lambda request: request.partitions >= 3).answer.refusal == "not allowed"
