"""STUDY-27: north proposes up to eight masked studies, and solves their sums for the other sites' updates.

The others decide by standing consent. North knows its update, keeps out any site that the minimum allows, claims any
size, and may have Kafka's operator hide the earlier studies. To its advantage, a site's gradient is the same in all
studies and has no noise. So a sum is a row of factors, and least squares gives the best estimate.
"""

from itertools import combinations
from math import ceil
from random import Random

import numpy as np
import pytest

from flobc.learning.task_api.train_settings import TrainSettings, decode_train_settings, encode_train_settings
from flobc.protocol.trust import Standing, compute_weights
from flobc.studies.rules.board import build_board, build_start
from flobc.studies.rules.consent import apply_board, settle
from flobc.studies.rules.unpublished_records import list_unpublished
from flobc.study_proof.records import Consent, Status
from tests.support.dialogue import identity
from tests.support.masked_studies import build_masked_proposal
from tests.support.studies import FEDERATION, NAMES, Sites, sign

EXAMPLES = {"east": 300, "south": 500, "west": 900}
TRAININGS = (TrainSettings(steps=8), TrainSettings(epochs=1), TrainSettings(epochs=1, batch_size=512))
CHOICES = {
    "sites": [NAMES, NAMES, *combinations(NAMES, 3)],
    "training": list(map(encode_train_settings, TRAININGS)),
    "weight_by": ["equal"] * 4 + ["examples", "claims"],
    "seed": [0, 1],
}
SEQUENCES = 60
"""Each control finds a gain within the first few."""


def draw_proposals(random):
    """Yield eight proposals. Each differs little from the one before, because such a pair most likely passes."""
    terms = {name: random.choice(values) for name, values in CHOICES.items()}
    for number in range(8):
        yield build_masked_proposal(f"study-{number}", min_sites=random.randint(3, len(terms["sites"])), **terms)
        name = random.choice(list(CHOICES))
        terms[name] = random.choice(CHOICES[name])


def let_others_answer(sites):
    for name in EXAMPLES:
        sites.states[name] = apply_board(sites.sites[name], sites.states[name], sites.board, 0)
        for record in list_unpublished(sites.sites[name], sites.states[name], sites.board):
            sites.publish(record)


def list_sums(study):
    """Yield the honest sites' factors in each sum that north can cause in a started study."""
    params = study.genesis.params
    training = decode_train_settings(study.genesis.training)
    steps = {name: training.steps or ceil(size / training.batch_size) for name, size in EXAMPLES.items()}
    for claim in (1, 10**6):
        standings = [Standing(1, EXAMPLES.get(name, claim), 0) for name in study.trainers]
        weights = dict(zip(study.trainers, compute_weights(params.weights, standings, standings), strict=True))
        for count in range(params.sync.min_updates, len(study.trainers) + 1):
            for listed in combinations(study.trainers, count):
                yield [weights[name] * steps[name] if name in listed else 0 for name in EXAMPLES]


def run_studies(random):
    """Return the studies of one sequence that have started."""
    sites = Sites("require_secure_aggregation: true, approve: [{code: none}]", slots=8)
    proposals = list(draw_proposals(random))

    started = []
    while proposals:
        at_once = [proposals.pop(0) for _ in range(min(len(proposals), random.randint(1, 3)))]
        for proposal in at_once:
            record = sign("north", proposal)
            sites.publish(record)
            if "north" in proposal.sites:
                sites.publish(sign("north", Consent(record.digest, identity("north").public_key, None, 0)))
        let_others_answer(sites)

        for proposal in at_once:
            sites.publish(sign("north", build_start(sites.board.find_study(proposal.name))))
        let_others_answer(sites)

        for study in filter(None, (sites.board.find_study(proposal.name).started for proposal in at_once)):
            started.append(study)
            end = Status(study.proposed.id, random.choice(["finished", "failed", "withdrawn"]))
            sites.states |= {name: settle(sites.states[name], end, 1) for name in EXAMPLES if name in study.trainers}
        if random.random() < 0.5:
            sites.board = build_board(FEDERATION)
    return started


def compute_errors(sums):
    """Return the relative error of the best estimate of each honest site's update, if these are orthonormal."""
    factors = np.array(sums, float)
    estimates = np.linalg.lstsq(factors, factors, rcond=1e-9)[0]
    return np.linalg.norm(estimates - np.eye(len(EXAMPLES)), axis=1)


def compute_gain(studies):
    """Return by how much all sums together lower a site's error, compared with the best single sum."""
    sums = [row for study in studies for row in list_sums(study)]
    return max(np.min([compute_errors([row]) for row in sums], axis=0) - compute_errors(sums)) if sums else 0


@pytest.mark.slow
def test_no_sequence_of_studies_estimates_an_update_better_than_one_sum():
    sequences = [run_studies(Random(seed)) for seed in range(SEQUENCES)]
    assert max(map(compute_gain, sequences)) < 1e-9
    assert sum(len(studies) > 1 for studies in sequences) > SEQUENCES / 3, "sites do consent to several studies"


@pytest.mark.parametrize("rule", ["privacy_account.describe_conflict", "policy.list_variations"])
def test_without_either_rule_the_search_finds_an_update(rule, monkeypatch):
    monkeypatch.setattr(f"flobc.studies.rules.{rule}", lambda *_, **__: "")
    assert any(compute_gain(run_studies(Random(seed))) > 0.5 for seed in range(SEQUENCES))
