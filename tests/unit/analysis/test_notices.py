"""Notices: what causes one, what does not, and where it is reported."""

import dataclasses
import json
import logging
import queue
import re
from collections.abc import Callable, Sequence
from itertools import compress
from typing import Any, get_args

import pytest

from flobc import RunResult, run
from flobc.analysis.absences import CAUSES
from flobc.analysis.advice import list_advice
from flobc.analysis.lost_weight import Cause
from flobc.analysis.problem_notices import (
    _SITE_DATA_SENTENCES,
    BlockSymptoms,
    Notice,
    NoticeWatch,
    find_notices,
    list_sentences,
    read_symptoms,
    read_watch,
)
from flobc.analysis.recent_rounds import WINDOW
from flobc.chain.annotations import Annotations, SiteNodes
from flobc.cli.main import main
from flobc.ops.doctor.training import HEALTH, check_notices, check_run
from flobc.ports.ledger_client import TrainerNotice
from flobc.ports.telemetry import Meter
from flobc.protocol.blocks import EMPTY_BODY, FACTOR_ONE, Backstop, Block, Reason
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.consensus.update_weights import hold_back
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import Fault, Treatment
from flobc.protocol.params import set_known_to_differ, set_sizes
from flobc.protocol.roles.light_client import LightClient
from flobc.runtime.chain_metrics import ChainMetrics
from flobc.runtime.participation_monitor import ShareReview
from tests.support.dialogue import Chain, build_joint_params
from tests.support.waiting import PATIENCE_S

OPTIONS = {"task": "examples.numpy_task:task", "trainers": 6, "validators": 4, "workers": 1}
ROUNDS = 6
# This task converges in three rounds. The default bound would then make an attacker harmless before it is left out.
WIDE_BOUND = {**OPTIONS, "norm_factor": "400%"}


@pytest.fixture(scope="module")
def honest() -> RunResult:
    return run(rounds=ROUNDS, **OPTIONS)


@pytest.fixture(scope="module")
def attacked(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    directory = tmp_path_factory.mktemp("notices") / "run"
    return run(directory=directory, rounds=ROUNDS, attack="label_flip@0.17", **WIDE_BOUND)


class NotingMeter(Meter):
    def __init__(self) -> None:
        self.values: dict[tuple[str, ...], float] = {}

    def set(self, name: str, value: float, **labels: str) -> None:
        self.values[name, *labels.values()] = value

    def add(self, name: str, amount: float = 1, **labels: str) -> None:
        self.set(name, self.values.get((name, *labels.values()), 0) + amount, **labels)

    def observe(self, name: str, value: float, **labels: str) -> None:
        self.add(name, 1, **labels)


def change_decision(block: Block, trainer: bytes, **changes: Any) -> Block:
    decisions = [
        dataclasses.replace(item, **changes) if item.trainer == trainer else item for item in block.body.decisions
    ]
    return dataclasses.replace(block, body=dataclasses.replace(block.body, decisions=tuple(decisions)))


def set_losses(block: Block, parent: float, model: float) -> Block:
    """A constant answer has the loss 1. One validator lies that both models are perfect."""
    last = block.body.passes[-1]
    measured = {
        key: dataclasses.replace(
            own, parent=encode_loss(place and parent), model=encode_loss(place and model), constant=encode_loss(1)
        )
        for place, (key, own) in enumerate(last.measurements.items())
    }
    body = dataclasses.replace(block.body, passes=(dataclasses.replace(last, measurements=measured),))
    header = dataclasses.replace(block.header, loss=round(parent * SCORE_ONE))
    return dataclasses.replace(block, header=header, body=body)


def oppose(honest: RunResult, losses: Sequence[float], norm: int, rounds: dict[int, int]) -> list[BlockSymptoms]:
    """``rounds`` says in how many of the last rounds a trainer has a negative score. The usual norm is 10."""
    keys = honest.trainer_keys
    recent = []
    for done, true in enumerate(honest.blocks):
        block = set_losses(true, losses[done], losses[done + 1])
        opposed = {keys[number] for number, count in rounds.items() if done >= ROUNDS - count}
        for key in keys:
            block = change_decision(block, key, score=-1 if key in opposed else 1)
        headers = [dataclasses.replace(own, norm=norm if own.trainer in opposed else 10) for own in block.body.headers]
        block = dataclasses.replace(block, body=dataclasses.replace(block.body, headers=tuple(headers)))
        recent.append(read_symptoms(honest.state.params, block))
    return recent


def find(result: RunResult, change: Callable[[Block], Block], blocks: int = ROUNDS) -> list[Notice]:
    """Return the notices after the last ``blocks`` blocks were changed."""
    changed = [change(block) if block.height > ROUNDS - blocks else block for block in result.blocks]
    return NoticeWatch(result.state.params, changed).list_notices()


def test_honest_trainers_with_iid_data_get_no_notice(honest: RunResult) -> None:
    assert honest.notices == []


def repeat(honest: RunResult, changes: Sequence[dict[str, Any] | None], params: Any = None) -> NoticeWatch:
    """Return the watch of a chain that repeats a block with these changes for trainer-2. None is no update of it."""
    key = honest.trainer_keys[2]
    watch = NoticeWatch(params or honest.state.params)
    for height, own in enumerate(changes, 1):
        block = change_decision(set_losses(honest.blocks[0], 0.3, 0.3), key, **(own or {}))
        kept = [own is not None or decision.trainer != key for decision in block.body.decisions]
        parts = {name: tuple(compress(getattr(block.body, name), kept)) for name in ("decisions", "headers", "votes")}
        body = dataclasses.replace(block.body, **parts)
        watch.add(dataclasses.replace(block, header=dataclasses.replace(block.header, height=height), body=body))
    return watch


UNUSED = {"share": 0, "weight": 0}
DISTRUSTED = {**UNUSED, "reason": Reason.LOW_TRUST, "score": -1}
FAULTY = {**UNUSED, "reason": Reason.FAULT, "fault": Fault.NON_FINITE}
LIGHT = {"share": 17_000, "weight": 17_000}
SHORTENED = {"share": 17_000, "clip": FACTOR_ONE // 10}


@pytest.mark.parametrize(
    ("changes", "cause", "words"),
    [
        (
            DISTRUSTED,
            "low_trust",
            "got 0% of the weight that its size would give in the rounds 1 to 10",
        ),
        (LIGHT, "low_trust", "got 11% of the weight"),
        ({**UNUSED, "reason": Reason.LOW_SCORE}, "low_score", "rejected them for their low scores"),
        (FAULTY, "fault", "numbers that are not finite"),
        ({"share": 0, "treatment": Treatment.LEFT_OUT}, "rule", "aggregation rule"),
        ({"share": 17_000}, "rule", "aggregation rule"),
        (SHORTENED, "shortened", "shortened to 10% of their length"),
        ({"share": 17_000, "discount": FACTOR_ONE // 10, "staleness": 3}, "late", "3 rounds late"),
    ],
)
def test_lost_weight_is_reported_with_its_one_cause(honest, changes, cause, words) -> None:
    (notice,) = repeat(honest, [changes] * WINDOW).list_notices()
    assert (notice.kind, notice.cause, notice.parties) == ("lost_weight", cause, (honest.trainer_keys[2],))

    text = notice.describe(Annotations(honest.names))
    assert text.startswith("The updates of trainer-2 ")
    assert words in text
    assert ("--known-to-differ trainer-2" in text) == (cause in ("low_trust", "shortened"))


@pytest.mark.parametrize(
    ("changes", "causes"),
    [
        pytest.param([DISTRUSTED] * 2, [], id="too early to tell"),
        pytest.param([DISTRUSTED] * 3, ["low_trust"], id="from the start"),
        pytest.param([{}, DISTRUSTED] * 5, [], id="dips in single rounds"),
        pytest.param([{}, None, None, None] * 3, [], id="rarely drawn"),
        pytest.param([{}] + [DISTRUSTED, None, None] * 4, ["low_trust"], id="left out whenever it is drawn"),
        pytest.param([None] * 3 + [LIGHT] * 5, [], id="on probation after joining"),
        pytest.param([None] * 3 + [DISTRUSTED] * 5, ["low_trust"], id="a harmful newcomer"),
        pytest.param([None] + [LIGHT] * 15, ["low_trust"], id="low trust after the probation"),
        pytest.param([{}, FAULTY] + [LIGHT] * 5, ["fault"], id="on probation after a fault"),
        pytest.param([{}, FAULTY] + [DISTRUSTED] * 5, ["low_trust"], id="harm after a fault"),
        pytest.param([SHORTENED] * 3 + [DISTRUSTED] * 7, ["low_trust"], id="the greater of two causes"),
        pytest.param([DISTRUSTED] * 10 + [{}] * 4, [], id="recovered"),
    ],
)
def test_the_share_is_judged_over_many_rounds(honest, changes, causes) -> None:
    """TRUST-21"""
    assert [notice.cause for notice in repeat(honest, changes).list_notices()] == causes


@pytest.mark.parametrize(
    ("first", "second", "is_reported"),
    [
        pytest.param({"model": 0.9}, [{"model": 1.05}] * 4, True, id="worse without it"),
        pytest.param({"model": 0.9}, [{"model": 1.01}] * 4, False, id="noise"),
        pytest.param({"model": 0.5}, [{"model": 0.9}] * 4, False, id="only less progress"),
        pytest.param({"model": 1.08}, [{"model": 1.05}] * 4, False, id="worse with it"),
        pytest.param({"model": 0.9}, [{"model": 9.0}] + [{"model": 0.8}] * 3, False, id="a liar"),
        pytest.param({"filled_losses": (1, 0.9)}, [{"filled_losses": (1, 1.05)}] * 4, True, id="on all classes"),
    ],
)
def test_a_single_loss_of_weight_is_reported_if_it_made_the_model_worse(first, second, is_reported) -> None:
    """JOINT-2: the parent and a constant answer have the loss 1."""
    chain = Chain(trainers=5, params=build_joint_params("bsp"))
    chain.fix_updates()
    chain.assess({4: -1.0}, **first)
    for validator, losses in enumerate(second):
        chain.assess(by=[validator], **losses)
    block = chain.commit()

    notices = NoticeWatch(chain.state.params, [block]).list_notices()
    assert [notice.parties for notice in notices] == [(chain.trainers[4].public_key,)] * is_reported
    for notice in notices:
        assert "although the model became worse without it" in notice.describe(Annotations())
        assert notice.known_to_differ == notice.parties


def test_lost_trust_under_a_plugin_is_not_blamed_on_scores(honest: RunResult) -> None:
    params = honest.state.params
    params = dataclasses.replace(params, trust=dataclasses.replace(params.trust, policy="own_rules:credit"))
    (notice,) = repeat(honest, [LIGHT] * WINDOW, params).list_notices()

    text = notice.describe(Annotations(honest.names))
    assert "because the trust policy own_rules:credit gave it less trust than others" in text
    assert "score" not in text


def test_a_round_without_a_step_counts_with_the_weights_that_it_would_have_had(honest: RunResult) -> None:
    """JOINT-9"""
    block = honest.blocks[0]
    key = block.body.decisions[0].trainer
    last = block.body.passes[-1]
    passes = (dataclasses.replace(last, weights=(last.weights[0] // 10, *last.weights[1:])),)
    body = hold_back(dataclasses.replace(block.body, passes=passes), Reason.BACKSTOP)

    updates = read_symptoms(honest.state.params, dataclasses.replace(block, body=body)).updates
    assert {each: update.cause for each, update in updates.items() if update.real < update.due} == {key: "low_trust"}


def test_the_proposal_keeps_the_trainers_that_are_named_and_fits_the_reader(honest: RunResult) -> None:
    """TRUST-25: the option replaces the list."""
    keys = honest.trainer_keys
    params = set_known_to_differ(honest.state.params, [keys[0]])
    (notice,) = repeat(honest, [SHORTENED] * WINDOW, params).list_notices()
    sites = (SiteNodes("St. Mary", keys[2], None),)
    assert notice.describe(Annotations(honest.names, is_run=True, sites=sites)).endswith(
        "start a new run or study with --known-to-differ 'trainer-0,St. Mary'."
    )
    assert notice.describe(Annotations(honest.names, sites=sites)).endswith(
        "`flobc ops reconfigure propose PATH --known-to-differ trainer-0,trainer-2 --out plan`."
    )


@pytest.mark.parametrize("reason", ["named already", "another policy"])
def test_naming_is_not_proposed_if_it_would_not_help(honest: RunResult, reason: str) -> None:
    params = honest.state.params
    if reason == "named already":
        params = set_known_to_differ(params, [honest.trainer_keys[2]])
    else:
        params = dataclasses.replace(params, trust=dataclasses.replace(params.trust, policy="flobc"))
    (notice,) = repeat(honest, [SHORTENED] * WINDOW, params).list_notices()
    assert "--known-to-differ" not in notice.describe(Annotations(honest.names))


def test_the_proposed_name_works_in_a_run_and_in_a_plan(attacked: RunResult, tmp_path, capsys) -> None:
    (row,) = attacked.notices
    name = row["message"].partition("--known-to-differ ")[2].removesuffix(".")
    named = run(rounds=1, known_to_differ=name, **OPTIONS).state.params.scoring.known_to_differ
    assert [key.hex() for key in named] == row["keys"]

    propose = ["ops", "reconfigure", "propose", str(attacked.directory), "--out", str(tmp_path / "plan"), "--json"]
    assert main([*propose, "--known-to-differ", name]) == 0
    assert json.loads(capsys.readouterr().out)["now_known_to_differ"] == row["keys"]
    assert main([*propose, "--known-to-differ", "validator-0"]) == 2


@pytest.mark.parametrize(
    ("first", "fall", "norm", "rounds", "named"),
    [
        pytest.param(1.0, 0.03, 10, {4: 4, 5: 4}, {4, 5}, id="slowed"),
        pytest.param(1.0, 0.0, 10, {5: 4}, {5}, id="stalled"),
        pytest.param(1.0, 0.03, 10, {5: 3}, set(), id="too rare"),
        pytest.param(1.2, 0.06, 10, {5: 6}, set(), id="learning fast"),
        pytest.param(0.7, 0.02, 10, {5: 6}, set(), id="nearly finished"),
        pytest.param(0.7, 0.02, 17, {5: 2}, {5}, id="a late attack with long updates"),
        pytest.param(0.5, 0.02, 17, {5: 6}, set(), id="an unusual site of a good model"),
        pytest.param(0.85, 0.001, 17, {5: 6}, set(), id="a weak predictor that has converged"),
        pytest.param(1.0, 0.03, 10, {0: 4, 4: 6, 5: 5}, {4, 5}, id="only the worst third"),
        pytest.param(1.0, 0.03, 10, dict.fromkeys(range(4), 6), set(), id="harm that most share"),
    ],
)
def test_trainers_that_slow_the_training_are_named(honest, first, fall, norm, rounds, named) -> None:
    keys = honest.trainer_keys
    recent = oppose(honest, [first - fall * done for done in range(ROUNDS + 1)], norm, rounds)
    slowed = {keys.index(item.parties[0]): item for item in find_notices(recent) if item.kind == "slowed"}
    assert slowed.keys() == named
    for number, notice in slowed.items():
        text = notice.describe(Annotations(honest.names))
        assert f"trainer-{number} worked against the others in {rounds[number]} of the last 6 rounds" in text
        assert ("cannot predict the labels" in text) == (not fall)


@pytest.mark.parametrize(("last", "kinds"), [(0.8, []), (0.72, ["slowed"]), (0.9, ["slowed"])])
def test_updates_that_cancel_after_a_weak_predictor_has_converged_slow_nothing(honest, last, kinds) -> None:
    recent = oppose(honest, [1.0, 0.85, 0.8, 0.8, 0.8, last, last], 17, {5: 4})
    assert [item.kind for item in find_notices(recent)] == kinds


def test_a_block_without_scores_does_not_end_the_notice_of_a_stall(honest) -> None:
    empty = read_symptoms(honest.state.params, dataclasses.replace(honest.blocks[-1], body=EMPTY_BODY))
    recent = oppose(honest, [1.0] * (ROUNDS + 1), 10, {5: 4})
    assert "slowed" in [item.kind for item in find_notices([*recent, dataclasses.replace(empty, losses=None)])]


def test_a_slowed_training_is_reported_to_the_operator_and_the_trainers(tmp_path) -> None:
    """Without trust, the attackers keep their weight, so no other notice names them."""
    attack = "adaptive:direction=reverse,harm=2,cover=0@0.34"
    result = run(directory=tmp_path / "run", rounds=3, learning_rate=0.002, attack=attack, trust="none", **OPTIONS)
    keys = [trainer.public_key for trainer in result.prepared.trainers]
    slowed = [item for item in ask_ledger(result, result.names)(keys) if item.kind == "slowed"]
    assert [item.trainer for item in slowed] == keys[4:]
    messages = {row["message"] for row in result.notices if row["kind"] == "slowed"}
    assert len(messages & {item.message for item in check_run(tmp_path / "run")}) == 2


def test_a_repeated_backstop_is_reported_only_without_progress_and_blames_no_trainer(honest: RunResult) -> None:
    def stop(block: Block) -> Block:
        for item in block.body.decisions:
            block = change_decision(block, item.trainer, reason=Reason.BACKSTOP, share=0, weight=0)
        return dataclasses.replace(block, header=dataclasses.replace(block.header, backstop=Backstop.NO_STEP))

    def stall(block: Block) -> Block:
        last = block.body.passes[-1]
        measured = {key: dataclasses.replace(own, parent=own.constant) for key, own in last.measurements.items()}
        passes = (dataclasses.replace(last, measurements=measured),)
        return stop(dataclasses.replace(block, body=dataclasses.replace(block.body, passes=passes)))

    assert find(honest, stop, blocks=4) == []
    (sentence,) = list_sentences(find(honest, stall, blocks=4), Annotations())
    assert "cancelled the step in 4 of the last 6 rounds" in sentence


@pytest.mark.parametrize(
    ("losses", "is_reported"),
    [
        pytest.param([0.98, 1.07, 1.04, 1.03, 1.03, 1.03, 1.04, 1.05, 1.07, 1.05], True, id="held back by attackers"),
        pytest.param([0.98] * WINDOW, True, id="held just below a constant answer"),
        pytest.param([1.0] * (WINDOW - 1), False, id="too early to tell"),
        pytest.param([0.98] * (WINDOW - 1) + [0.94], False, id="a late start"),
        pytest.param([3 - step / 10 for step in range(WINDOW)], False, id="falling from a poor first model"),
        pytest.param([0.9] * WINDOW, False, id="converged"),
    ],
)
def test_a_loss_that_stays_high_is_reported_without_a_backstop(
    honest: RunResult, losses: list[float], is_reported: bool
) -> None:
    """A constant answer has the loss 1. One validator lies that the model is excellent."""
    block, params = honest.blocks[0], honest.state.params
    (done,) = block.body.passes
    recent = []
    for height, loss in enumerate(losses, 1):
        measured = {
            key: dataclasses.replace(own, parent=encode_loss(loss if place else -100), constant=encode_loss(1))
            for place, (key, own) in enumerate(done.measurements.items())
        }
        body = dataclasses.replace(block.body, passes=(dataclasses.replace(done, measurements=measured),))
        header = dataclasses.replace(block.header, height=height, loss=round(loss * SCORE_ONE))
        symptoms = read_symptoms(params, dataclasses.replace(block, header=header, body=body))
        recent.append(symptoms)
    notices = find_notices(recent)
    assert [(notice.kind, notice.parties) for notice in notices] == [("no_progress", ())] * is_reported
    for advice in list_advice(notices, Annotations()):
        assert f"from {losses[0]:.4f} to {losses[-1]:.4f}" in advice.evidence[0]


def test_a_notice_ends_with_its_cause(attacked: RunResult, honest: RunResult) -> None:
    watch = NoticeWatch(attacked.state.params, attacked.blocks)
    assert watch.list_notices()
    for height in range(ROUNDS + 1, ROUNDS + WINDOW):
        watch.add(
            dataclasses.replace(honest.blocks[0], header=dataclasses.replace(honest.blocks[0].header, height=height))
        )
    assert not watch.list_notices()


def test_the_operator_is_told(attacked: RunResult, capsys: pytest.CaptureFixture[str]) -> None:
    (row,) = attacked.notices
    assert (row["kind"], row["cause"]) == ("lost_weight", "low_trust")
    assert "trainer-5" in row["message"]
    assert re.search("in a typical round, [34] of 4 validators gave it a negative score", row["message"])
    assert attacked.directory is not None
    assert [(item.level, item.message) for item in check_run(attacked.directory) if item.check != HEALTH] == [
        ("warning", row["message"])
    ]
    assert main(["status", str(attacked.directory), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["notices"] == [row]
    assert main(["run", "--dir", str(attacked.directory)]) == 0
    assert f"warning: {row['message']}" in capsys.readouterr().err


def test_the_doctor_says_that_there_is_no_notice(honest: RunResult) -> None:
    (finding,) = check_notices(
        read_watch(LightClient(honest.state.genesis), honest.open_chain().block, ROUNDS).list_notices(),
        ROUNDS,
        Annotations(),
    )
    assert finding.level == "ok"


def test_metrics_count_notices_stages_and_contributions(attacked: RunResult) -> None:
    reader, meter = attacked.open_chain(), NotingMeter()
    progress = ChainMetrics(meter, reader.begin())
    progress.start_counting()
    for step in fold_log(reader.begin(), reader.records()):
        (progress.on_record if step.broken is None else progress.on_refused)(step)
    worst = attacked.contribution[-1]
    assert meter.values["flobc_notices", "lost_weight"] == 1
    assert meter.values["flobc_round_stage_seconds", "score"] == ROUNDS
    assert meter.values["flobc_trainer_contribution", attacked.names[bytes.fromhex(worst["key"])]] == pytest.approx(
        worst["contribution"]
    )
    margin = meter.values["flobc_trainer_contribution_margin", attacked.names[bytes.fromhex(worst["key"])]]
    assert margin == pytest.approx(worst["high"] - worst["contribution"])
    assert (
        meter.values["flobc_trainer_updates_total", attacked.names[bytes.fromhex(worst["key"])], "rejected"]
        == ROUNDS - worst["used"]
    )


class WaitingLoop:
    def __init__(self) -> None:
        self.posted: queue.Queue[Callable[[], None]] = queue.Queue()
        self.timers: list[Callable[[], None]] = []
        self.post = self.posted.put

    def call_later(self, _delay_ms: int, action: Callable[[], None]) -> None:
        self.timers.append(action)


def ask_ledger(result: RunResult, names: dict[bytes, str]) -> Callable[[Sequence[bytes]], list[TrainerNotice]]:
    """Return how a ledger that has read this run's log lists notices."""
    reader = result.open_chain()
    progress = ChainMetrics(NotingMeter(), reader.begin(), Annotations(names))
    for step in fold_log(reader.begin(), reader.records()):
        (progress.on_record if step.broken is None else progress.on_refused)(step)
    return lambda keys: [notice for key in keys for notice in progress.notices.get(key)]


def test_a_ledger_cannot_write_other_lines_into_a_trainers_log(caplog: pytest.LogCaptureFixture) -> None:
    loop: Any = WaitingLoop()
    notices = [TrainerNotice(key, "lost_weight", "low_trust", "one\ntwo") for key in (b"own", b"other")]
    ShareReview({b"own": "trainer-0"}, lambda _: notices, loop, NotingMeter()).on_block(5)
    loop.posted.get(timeout=PATIENCE_S)()
    assert caplog.messages == ["A ledger reports about trainer-0: onetwo"]


@pytest.mark.parametrize(("trainer", "count"), [(5, 1), (0, 0)])
def test_a_trainer_is_told_once_and_only_about_itself(
    attacked: RunResult, trainer: int, count: int, caplog: pytest.LogCaptureFixture
) -> None:
    loop: Any = WaitingLoop()
    names, meter = {attacked.prepared.trainers[trainer].public_key: "this trainer"}, NotingMeter()
    review = ShareReview(names, ask_ledger(attacked, names), loop, meter)
    with caplog.at_level(logging.WARNING):
        review.on_block(5)
        loop.posted.get(timeout=PATIENCE_S)()
        loop.posted.get(timeout=PATIENCE_S)()
        review.on_block(10)
        assert loop.posted.empty()
        loop.timers.pop()()
        loop.posted.get(timeout=PATIENCE_S)()
    assert caplog.text.count("about this trainer: The updates of trainer-5 got ") == count
    assert meter.values["flobc_notices", "lost_weight"] == count


@pytest.mark.parametrize("cause", [*get_args(Cause), *CAUSES, *_SITE_DATA_SENTENCES, "claim", "opposed"])
def test_all_notices_of_a_cause_get_one_sentence_of_advice(cause: str) -> None:
    names = {bytes([number]) * 32: name for number, name in enumerate(("east", "north", "west"))}
    (advice,) = list_advice([Notice("lost_weight", cause, (key,), "{}") for key in names], Annotations(names))
    assert "east, north and west" in advice.sentence
    assert (advice.sentence.count("."), len(advice.evidence)) == (1, 3)


def test_advice_names_five_parties_and_counts_the_others() -> None:
    names = {name.encode() * 32: name for name in "gfedcba"}
    (advice,) = list_advice([Notice("lost_weight", "low_trust", (key,), "{}") for key in names], Annotations(names))
    assert "a, b, c, d, e and 2 more" in advice.sentence


@pytest.mark.parametrize(
    ("claim", "weight_by", "agreed", "blocks", "is_named"),
    [
        (260, "examples", 0, 3, True),
        (10**6, "examples", 0, 3, True),
        (250, "examples", 0, 3, False),
        (260, "examples", 0, 2, False),
        (260, "examples", 100, 3, False),
        (260, "claims", 0, 3, False),
        (260, "equal", 0, 3, False),
    ],
)
def test_a_claim_far_above_what_counts_gets_one_notice(honest, claim, weight_by, agreed, blocks, is_named) -> None:
    """AGG-W2: the others claim 100 examples."""
    key = honest.prepared.trainers[2].public_key
    params = set_sizes(honest.state.params, {key: agreed})
    params = dataclasses.replace(params, weights=dataclasses.replace(params.weights, weight_by=weight_by))
    watch = NoticeWatch(params)
    for block in honest.blocks[:blocks]:
        headers = [
            dataclasses.replace(own, num_examples=claim if own.trainer == key else 100) for own in block.body.headers
        ]
        watch.add(dataclasses.replace(block, body=dataclasses.replace(block.body, headers=tuple(headers))))
    assert [(item.kind, item.parties) for item in watch.list_notices()] == [("large_claim", (key,))] * is_named


def test_a_large_claim_is_reported_beside_another_notice_of_its_trainer(tmp_path, caplog) -> None:
    result = run(directory=tmp_path / "run", rounds=ROUNDS, attack="label_flip:claim=3@0.17", **WIDE_BOUND)
    messages = [row["message"] for row in result.notices]
    assert [row["kind"] for row in result.notices] == ["lost_weight", "large_claim"]
    assert messages[1].startswith("The size that trainer-5 claims, ")
    assert [item.message for item in check_run(tmp_path / "run") if item.check != HEALTH] == messages
    loop: Any = WaitingLoop()
    meter = NotingMeter()
    caplog.clear()
    ShareReview(result.names, ask_ledger(result, result.names), loop, meter).on_block(ROUNDS)
    loop.posted.get(timeout=PATIENCE_S)()
    logged = [line.partition(": ")[2] for line in caplog.messages]
    for_a_running_chain = [notice.describe(Annotations(result.names)) for notice in result.list_notices()]
    assert logged == for_a_running_chain
    assert meter.values["flobc_notices", "large_claim"] == meter.values["flobc_notices", "lost_weight"] == 1
