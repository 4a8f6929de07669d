"""The settings of topics: which ones a chain needs, which ones it only prefers, and what a broker's policy allows.

Theory of operation: a policy answers a request for a new topic with yes or no, and at best names its first objection.
So if it refuses the whole request, ``negotiate`` finds a small request that it accepts, and adds one setting after the
other. These are trials (``validate_only``), which create nothing. A refused setting keeps the broker's default. That is
an error only if the chain needs another value.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import product

from flobc.adapters.kafka.connection import MAX_RECORD_BYTES, RECORD_OVERHEAD_BYTES, to_ms

COPIES = 3
"""With three copies, of which two must have each record, a topic loses nothing and stays writable if a broker fails."""
SEGMENT_BYTES = 16 * 1024 * 1024
"""Size of a segment of the log topic. This much more than the kept records may be on the broker's disk."""
BROKERS_CHOICE = -1
"""As the number of partitions or copies of a new topic: the broker's default."""
_UNLIMITED = "-1"
_LARGER_SEGMENTS_BYTES = (4 * SEGMENT_BYTES, 8 * SEGMENT_BYTES)
"""For policies that demand 50 or 100 MiB. The default is a gibibyte."""
_LONGER_MS = (3_600_000, 4 * 3_600_000, 24 * 3_600_000)
"""For policies that demand an hour, four hours or a day. The defaults are a week."""
_IN_SYNC = "min.insync.replicas"
_SMALL_REQUESTS = (
    (),
    (_IN_SYNC,),
    ("retention.ms",),
    (_IN_SYNC, "retention.ms", "cleanup.policy"),
    (_IN_SYNC, "retention.ms", "cleanup.policy", "retention.bytes", "max.message.bytes"),
    ("segment.bytes", "segment.ms"),
    (_IN_SYNC, "retention.ms", "cleanup.policy", "segment.bytes", "segment.ms"),
)
"""The settings of the small requests, because a policy may also insist that a request states some."""
_LIMITED_RETENTION = {"retention.ms": str(_LONGER_MS[-1]), "retention.bytes": str(1 << 30)}
"""For policies that insist on a limit. Such a request may be no good, but it leads to the other objections."""


@dataclass(frozen=True)
class Setting:
    """A setting of a topic.

    Attributes:
        name: Kafka's name for it.
        values: The values to ask for, the best one first.
        is_required: Whether the chain cannot work with another value.
        is_minimum: Whether any larger number than the first value is good too.
        risk: What can happen with another value, if that is more than a fuller disk.
    """

    name: str
    values: tuple[str, ...]
    is_required: bool = False
    is_minimum: bool = False
    risk: str = ""

    def is_met_by(self, actual: str) -> bool:
        """Return whether a topic's value is good."""
        if actual in self.values:
            return True
        if not self.is_minimum:
            return False
        return actual == _UNLIMITED or (self.values[0] != _UNLIMITED and int(actual) >= int(self.values[0]))

    def describe_expected(self) -> str:
        """Return the good values in words."""
        if self.is_minimum and self.values[0] != _UNLIMITED:
            return f"at least {self.values[0]}"
        return " or ".join(self.values)


def list_settings(retention_s: float | None) -> list[Setting]:
    """Return the settings of a topic that keeps records for at least ``retention_s``, or forever if it is None."""
    retention = _list_permanent_settings() if retention_s is None else _list_expiring_settings(to_ms(retention_s))
    message_bytes = str(MAX_RECORD_BYTES + RECORD_OVERHEAD_BYTES)

    return [
        Setting("cleanup.policy", ("delete",), is_required=True),
        *retention,
        Setting("max.message.bytes", (message_bytes,), is_required=True, is_minimum=True),
        # Readers never decompress a record (``patches.py``), so the broker must not compress ours. If it decompresses
        # those of other programs, they arrive too.
        Setting("compression.type", ("uncompressed", "producer"), is_required=True),
        Setting(
            "message.timestamp.type",
            ("LogAppendTime",),
            risk="Kafka may refuse or delete the records of a node whose clock is wrong",
        ),
        Setting(
            "unclean.leader.election.enable", ("false",), risk="the failure of a broker can lose acknowledged records"
        ),
    ]


def _list_permanent_settings() -> list[Setting]:
    return [
        Setting("retention.ms", (_UNLIMITED,), is_required=True, is_minimum=True),
        Setting("retention.bytes", (_UNLIMITED,), is_required=True, is_minimum=True),
        # Kafka deletes only whole segments.
        Setting("segment.bytes", tuple(map(str, (SEGMENT_BYTES, *_LARGER_SEGMENTS_BYTES)))),
        # Validators flush their seals. If a power failure took the log's newest records, the chain could not continue,
        # so a broker without replicas must flush them too.
        Setting("flush.messages", ("1",)),
    ]


def _list_expiring_settings(retention_ms: int) -> list[Setting]:
    longer_ms = [time_ms for time_ms in _LONGER_MS if time_ms > retention_ms]
    times = tuple(map(str, [retention_ms, *longer_ms]))
    return [
        Setting("retention.ms", times, is_required=True, is_minimum=True),
        Setting("retention.bytes", (_UNLIMITED,), risk="Kafka may delete records before all nodes have read them"),
        Setting("segment.ms", times),
    ]


def list_unmet(settings: Iterable[Setting], configs: Mapping[str, str]) -> list[Setting]:
    """Return the settings whose value is not good. Services that only imitate Kafka do not tell all values."""
    return [setting for setting in settings if setting.name in configs and not setting.is_met_by(configs[setting.name])]


def get_wanted_in_sync(copies: int) -> int:
    """Return how many copies must have a record before it counts: two, unless one broker's loss would stop writes."""
    return 2 if copies >= COPIES else 1


@dataclass(frozen=True)
class NewTopic:
    """A request for a new topic."""

    partitions: int
    copies: int
    configs: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Answer:
    """A broker's answer to a request: why it refuses, or else the topic's copies and settings, as far as it tells."""

    refusal: str | None
    copies: int = 1
    configs: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Offer:
    """The best request that a broker accepts, its answer, and its reason for each setting that it refuses."""

    request: NewTopic
    answer: Answer
    refused: Mapping[Setting, str] = field(default_factory=dict)

    def list_missing(self) -> list[Setting]:
        """Return the required settings that the broker refused, and for which its own value is not acceptable either.

        If the broker's answer does not state a retention setting, that setting counts as not acceptable, because
        records could vanish without an error.
        """
        unmet_settings = list_unmet(self.refused, self.answer.configs)
        unstated_names = _LIMITED_RETENTION.keys() - self.answer.configs.keys()
        return [
            setting
            for setting in self.refused
            if setting.is_required and (setting in unmet_settings or setting.name in unstated_names)
        ]


def negotiate(
    try_out: Callable[[NewTopic], Answer], partitions: Sequence[int], copies: int, settings: Sequence[Setting]
) -> Offer:
    """Return the best request that a broker accepts. If there is none, the offer's answer has a refusal.

    Args:
        try_out: A function that returns the broker's answer to a request, without creating the topic.
        partitions: The acceptable numbers of partitions, the best one first.
        copies: The best number of copies. The broker's default is acceptable too.
        settings: What to ask for, except ``min.insync.replicas``, which follows from the copies.
    """
    wanted_settings = [*settings, _build_in_sync(copies)]
    best_request = NewTopic(partitions[0], copies, _choose_best(wanted_settings))
    answer = try_out(best_request)
    if answer.refusal is None:
        return Offer(best_request, answer)

    # The broker refuses the full request. Find a small one that it accepts, and add the settings to that one by one.
    reasons = []
    for partition_count, copy_count, configs in product(
        partitions, (copies, BROKERS_CHOICE), _list_small_configs(wanted_settings)
    ):
        request = NewTopic(partition_count, copy_count, configs)
        answer = try_out(request)
        if answer.refusal is None:
            return _add_settings(try_out, Offer(request, answer), [*settings, _build_in_sync(answer.copies)])
        if (partition_count, copy_count) == (best_request.partitions, best_request.copies):
            reasons.append(answer.refusal)

    distinct_reasons = dict.fromkeys(reasons)
    return Offer(best_request, Answer(refusal="; ".join(distinct_reasons)))


def _list_small_configs(settings: Sequence[Setting]) -> list[dict[str, str]]:
    """Return the settings of the small requests to try if a broker refuses the full request, without duplicates.

    Each group of names in ``_SMALL_REQUESTS`` appears with the settings' best values, then with their second best
    values, and so on, and last with a limited retention.
    """
    values_by_rank = []
    for rank in range(max(len(setting.values) for setting in settings)):
        values_by_rank.append(
            {setting.name: setting.values[min(rank, len(setting.values) - 1)] for setting in settings}
        )
    values_by_rank.append(values_by_rank[-1] | _LIMITED_RETENTION)

    small_configs: list[dict[str, str]] = []
    for values, names in product(values_by_rank, _SMALL_REQUESTS):
        configs = {name: values[name] for name in names if name in values}
        if configs not in small_configs:
            small_configs.append(configs)
    return small_configs


def _add_settings(try_out: Callable[[NewTopic], Answer], offer: Offer, settings: Iterable[Setting]) -> Offer:
    """Add each setting to an accepted request, with the best value that the broker accepts, or record its refusal."""
    for setting in settings:
        reason = None
        for value in setting.values:
            request = replace(offer.request, configs={**offer.request.configs, setting.name: value})
            answer = try_out(request)
            if answer.refusal is None:
                offer = Offer(request, answer, offer.refused)
                break
            reason = reason or answer.refusal
        else:  # the broker refused every value
            offer = replace(offer, refused={**offer.refused, setting: str(reason)})
    return offer


def _build_in_sync(copies: int) -> Setting:
    return Setting(_IN_SYNC, (str(get_wanted_in_sync(copies)),), is_minimum=True)


def _choose_best(settings: Iterable[Setting]) -> dict[str, str]:
    return {setting.name: setting.values[0] for setting in settings}
