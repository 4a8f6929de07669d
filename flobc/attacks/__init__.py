"""Attacks for experiments. An attack changes the examples or the update of a dishonest trainer.

An attack is written ``NAME:key=value,key=value@FRACTION``. For instance, with ``gaussian:std=0.05@0.3`` 30 % of the
trainers add noise.
"""

from flobc.attacks.poisoning import Attack, AttackerKnowledge, Backdoor, LabelFlip, NoiseStep, OmniscientAttack
from flobc.attacks.registry import ATTACKS, AttackSpec, choose_attackers, parse_attack, parse_spec

__all__ = [
    "ATTACKS",
    "Attack",
    "AttackSpec",
    "AttackerKnowledge",
    "Backdoor",
    "LabelFlip",
    "NoiseStep",
    "OmniscientAttack",
    "choose_attackers",
    "parse_attack",
    "parse_spec",
]
