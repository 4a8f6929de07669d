"""The program with which ``flobc up --attack`` starts dishonest trainers: the trainer service inside a wrapper.

The service itself contains no attack. This program reads its attacks from the settings of the system.
"""

from __future__ import annotations

from flobc.chain.offchain_metadata import load_sites
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.node.trainer import TrainerContext, TrainerSpec
from flobc.preparation.data_shards import build_shards
from flobc.research.attacks.attacker_builder import build_attacker, fit_attack
from flobc.research.attacks.registry import build_attacks
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import TrainerSettings
from flobc_trainer.__main__ import main
from flobc_trainer.service import run_trainer


def run_attacker(settings: TrainerSettings, loop: EventLoop) -> None:
    """Run the trainers of one process, of which some or all attack."""
    root = settings.genesis.parent
    system = load_settings(root, load_genesis(root).params)
    attacks = build_attacks(system, [site.name for site in load_sites(root)])

    def wrap(member: TrainerSpec, learning: TrainerContext) -> TrainerSpec:
        if member.index not in attacks:
            return member
        task = learning.engine.task
        attack = fit_attack(attacks[member.index], task, lambda: build_shards(system, task), member.index)
        return build_attacker(member, learning, attack)

    run_trainer(settings, loop, wrap)


if __name__ == "__main__":
    raise SystemExit(main(run_attacker))
