"""Write the vectors of joint scoring, of the policy ``penalty`` and of replay detection.

    python -m tests.vectors.make_judgements

The stored chains contain only a few judgements. These cases are drawn near the thresholds, so that they also pin the
numbers that no chain reaches. Like a stored chain, the file is replaced only under a new protocol version.
"""

from __future__ import annotations

import dataclasses
import json
import math
import random
import sys
from pathlib import Path
from typing import Any

import numpy as np
from flobc.numerics.replay_detection import find_copies, find_replays, take_sketch

from flobc.protocol.blocks import Backstop, ScoringPass
from flobc.protocol.genesis import PROTOCOL_VERSION, get_fault_tolerance
from flobc.protocol.joint_scoring import LossHistory, encode_loss, judge_updates
from flobc.protocol.messages import Losses
from flobc.protocol.params import ScoringParams
from flobc.protocol.trust import WEIGHT_ONE, Scored, TrustEntry, TrustParams, TrustState
from flobc.protocol.trust_policies import credit

PATH = Path(__file__).with_name("judgements.json")
Case = dict[str, Any]


def draw_pass(rng: random.Random) -> Case:
    """Return the losses of a pass in which the first update is harmful to some degree."""
    updates = 6
    spread, noise, harm = (10 ** rng.uniform(low, high) for low, high in ((-2.5, -0.7), (-2.5, -1), (-1.5, -0.1)))
    scores = [-harm, *(rng.gauss(0.05, spread) for _ in range(updates - 1))]
    views = [[rng.gauss(score, noise) for score in scores] for _ in range(rng.choice((1, 4, 4)))]
    if rng.random() < 0.5:  # one validator finds the harmful update useful
        views[-1][0] = 0.3
    return {
        "lone_validator": rng.choice(("protects", "protects", "outvoted")),
        "lengths": [rng.randrange(50, 150) for _ in scores],
        "probed": [[encode_loss(0.9 + score / 8) for score in view] for view in views],
    }


def judge(case: Case) -> list[list[int]]:
    """Return the evidence of each update, and whether it is harmful. The parent's loss is 1, and the mean's 0.9."""
    parent = encode_loss(1.0)
    mean = encode_loss(0.9)
    count = len(case["lengths"])
    losses = {bytes([key]): Losses(parent, mean, mean, tuple(own)) for key, own in enumerate(case["probed"])}
    scored = ScoringPass(Backstop.NONE, (WEIGHT_ONE // 8,) * count, (-WEIGHT_ONE // 8,) * count, losses)
    params = ScoringParams("joint", case["lone_validator"], max_regression_ppm=200_000, accept_tolerance=0)
    history = LossHistory(parent, parent)
    found = judge_updates(params, scored, case["lengths"], range(count), history, get_fault_tolerance(len(losses)))
    return [[item.evidence, int(item.harm > 0)] for item in found.values()]


def draw_evidence(rng: random.Random) -> Case:
    """Return a trainer's trust and the evidence of its update."""
    evidence = rng.randrange(-1_500_000, 1_500_000)
    return {"trust": rng.randrange(100_000, 900_000), "evidence": evidence, "is_severe": rng.random() < 0.5}


def penalise(case: Case) -> list[int]:
    """Return the trainer's next entry under the policy ``penalty``."""
    params = TrustParams(policy="penalty", floor=100_000, cap=2_000_000)
    state = TrustState({b"t": TrustEntry(case["trust"], 0, 0)})
    result = Scored(b"t", 0, 0, 1 << 16, False, True, True, case["evidence"], case["is_severe"])
    return list(dataclasses.astuple(credit(params, state, [result], 1).entries[b"t"]))


def draw_directions(rng: random.Random) -> Case:
    """Return the angles, in radians, between the last step and twelve updates in one plane."""
    width = 10 ** rng.uniform(-1, 0.5)
    return {"angles": [round(rng.uniform(-width, width), 4) for _ in range(12)]}


def mark(case: Case) -> list[list[int]]:
    """Return the positions of the replays, and of the copies."""
    sketches = np.array([[math.cos(angle), math.sin(angle)] for angle in case["angles"]], np.float32)
    replays = find_replays(sketches, np.array([1, 0], np.float32), np.ones(len(sketches)))
    return [np.flatnonzero(found).tolist() for found in (replays, find_copies(sketches))]


def sketch(case: Case) -> list[int]:
    """Return how many coordinates a sketch has, and their sum."""
    coordinates = take_sketch(np.arange(case["size"], dtype=np.float32), case["size"]).astype(np.int64)
    return [len(coordinates), int(coordinates.sum())]


RULES = {"JOINT-8": judge, "TRUST-20": penalise, "JOINT-10": mark, "JOINT-10, sketches": sketch}


def build_vectors() -> dict[str, Any]:
    """Return the cases of each rule, each with its result."""
    rng = random.Random(0)
    cases = {
        "JOINT-8": [draw_pass(rng) for _ in range(150)],
        "TRUST-20": [draw_evidence(rng) for _ in range(40)],
        "JOINT-10": [draw_directions(rng) for _ in range(100)],
        "JOINT-10, sketches": [{"size": 100}, {"size": 100_000}],
    }
    results = {rule: [case | {"result": RULES[rule](case)} for case in cases[rule]] for rule in RULES}
    return {"version": PROTOCOL_VERSION, **results}


if __name__ == "__main__":
    if PATH.exists() and json.loads(PATH.read_text())["version"] == PROTOCOL_VERSION:
        sys.exit(f"{PATH.name} pins protocol version {PROTOCOL_VERSION}; if a rule changed, raise PROTOCOL_VERSION.")
    PATH.write_text(json.dumps(build_vectors()).replace("}, {", "},\n{") + "\n")
