"""One light process in place of all trainers of a chain. It takes the settings of a trainer service.

In each round, the trainers train one after the other, with the trainer's own code. So their updates are encoded,
encrypted and signed as the genesis says, and reach the validators through Kafka. To save memory, a trainer forgets its
error feedback after each round, and always trains from the first model.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.grpc import LedgerClient
from flobc.adapters.memory_stores import MemoryModels
from flobc.chain.run_directory import load_genesis_file
from flobc.learning.task_api.task import Vector
from flobc.node.chain_followers import Environment, LightFollower
from flobc.node.payload_transfer import build_records
from flobc.node.seeds import Durations
from flobc.node.trainer import TrainerNode, TrainerSpec
from flobc.node.update_sender import UpdateSender, Upload
from flobc.ports.stores import Payload
from flobc.runtime.event_loop import EventLoop, open_updates
from flobc.runtime.main import run_service
from flobc.runtime.settings import TrainerSettings, split_addresses
from flobc_trainer.task_setup import build_engine, build_learning, load_task


class FirstModel(MemoryModels):
    """A store that returns the same vector for every digest."""

    def __init__(self, vector: Vector) -> None:
        super().__init__(1)
        self._vector = vector

    def get(self, digest: bytes) -> Vector:
        return self._vector


class Feeder:
    """Lets the next trainer train when Kafka has the update of the previous one."""

    def __init__(
        self, settings: TrainerSettings, loop: EventLoop, follower: LightFollower, sender: UpdateSender
    ) -> None:
        genesis = load_genesis_file(settings.genesis)
        task, shards = load_task(genesis, settings, settings.trainers_per_process)
        learning = build_learning(build_engine(task, genesis, FirstModel(task.initial_vector(0))), settings)
        self._build_node = partial(TrainerNode, Environment(follower, loop.scheduler, Durations(0)), learning)
        self._members = [
            TrainerSpec(index, load_key_file(settings.get_key_path(index)), shard) for index, shard in enumerate(shards)
        ]
        self._follower = follower
        self._sender = sender
        self._rounds = settings.rounds
        self._height = -1
        self._waiting: list[TrainerSpec] = []
        self._is_busy = False

    def step(self) -> None:
        height = self._follower.state.height
        if self._follower.caught_up and self._height < height < self._rounds:
            self._height = height
            self._waiting = list(self._members)
        if self._waiting and not self._is_busy:
            self._is_busy = True
            self._build_node(self._waiting.pop(), self._publish).step()

    def _publish(self, payload: Payload) -> None:
        self._sender.send(Upload(payload.header.trainer, build_records(payload)), self._on_sent)

    def _on_sent(self, is_sent: bool) -> None:
        if not is_sent:
            raise SystemExit("Kafka did not acknowledge an update.")
        self._is_busy = False


def run_feeder(settings: TrainerSettings, loop: EventLoop) -> None:
    genesis = load_genesis_file(settings.genesis)
    updates = open_updates(settings.build_kafka("feeder"), genesis, loop, keep_updates=settings.keep_updates)
    with closing(LedgerClient(split_addresses(settings.ledgers))) as ledger:
        follower = LightFollower(genesis, ledger, loop.scheduler)
        sender = UpdateSender(updates, loop.scheduler, loop.fail)
        loop.step = Feeder(settings, loop, follower, sender).step
        sender.start()
        follower.start()
        loop.run()


if __name__ == "__main__":
    raise SystemExit(run_service("feeder", "Publishes the updates of all trainers.", TrainerSettings, run_feeder))
