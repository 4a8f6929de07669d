"""A simulation: the nodes of :mod:`flobc.research.simulation.engine`, with a simulated network and faults.

Theory of operation: messages take time, and may be lost, duplicated or reordered. Nodes join, leave, crash and lie, and
their clocks are wrong. All of this follows from the scenario and its seed, on a virtual clock, so the same scenario
gives the same chain. Nodes run the same code as in the services and do not know that they are simulated. The simulation
decides only when messages arrive and which nodes run.
"""

import functools
import hashlib
from concurrent.futures import Future

from flobc.chain.seeded_keys import derive_identity, derive_operator
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.node.chain_followers import Appender, Environment, LiveFollower
from flobc.node.validator import ValidatorNode
from flobc.ports.scorer import Scorer
from flobc.ports.topics import LOG_KEY
from flobc.protocol.configuration import Configuration, Plan
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.identity import Identity
from flobc.protocol.messages import (
    Announcement,
    Invitation,
    Join,
    Presence,
    Status,
    UpdateHeader,
    compute_update_id,
    countersigning_bytes,
    encode_record,
    sign,
)
from flobc.research.attacks.byzantine_validators import choose_accomplices
from flobc.research.simulation.churn import ChurnActions, list_cuts, plan_churn
from flobc.research.simulation.clock_skew import NodeClock
from flobc.research.simulation.distributions import draw_share
from flobc.research.simulation.engine import ChainStoppedError, EngineDeps, SimulationEngine
from flobc.research.simulation.network import Network, Node
from flobc.research.simulation.scenario_loader import SimulationSpec, list_joiners
from flobc.research.simulation.steering import build_approval
from flobc.research.simulation.validators import BatchScorer, VirtualValidator

HEADER_BYTES = 400
"""Size of an update in the log beyond its payload: its header and the frames of its records."""
ACK_BYTES = 64
FLOAT_BYTES = 4
"""Bytes per value of a whole model."""

_LAST_HEIGHT = 2**63


class FaultyEngine(SimulationEngine):
    """A simulation with a simulated network, faults and attacks.

    It cannot be resumed, because the state of the network and of the faults is not stored.
    """

    lags = True

    def __init__(self, simulation: SimulationSpec, deps: EngineDeps) -> None:
        settings = simulation.settings
        scenario = simulation.scenario
        self.network = Network(scenario.network, settings.seed, list_cuts(scenario, settings))
        self.trainer_bytes: dict[int, int] = {}
        """The bytes that all trainers together had sent and received when a block was certified, by its height."""

        self._joiners = list_joiners(scenario, settings)
        self._agreed_validators = set(range(settings.validators)) - list_joiners(scenario, settings, "validator")
        self._changes_validators = any(
            event.what in ("join", "remove") and event.validators for event in scenario.churn.events
        )
        self._removed_trainers: set[int] = set()

        self._running = {Node("trainer", index) for index in range(settings.trainers) if index not in self._joiners}
        self._running |= {Node("validator", index) for index in self._agreed_validators}
        self._departed_nodes: set[Node] = set()
        self._validators: dict[int, VirtualValidator] = {}
        self._retained_states: dict[int, ChainState] = {}
        self._is_past_time_limit = False

        super().__init__(settings, deps, scenario)

        behaviour = self.behaviour
        self._accomplices = choose_accomplices(
            behaviour.validator_attacks, settings, deps.prepared, behaviour.attacks, self.clock, lambda: self.log.state
        )
        self._step_coding = build_step_coding(deps.prepared.genesis)
        self._trainer_heights: dict[int, int] = {}  # the height of the model that each trainer has, by its number

    def _build_join(self, index: int) -> Join | None:
        """Return a trainer's unsigned request to join, or None if the trainer is in the genesis."""
        admission = self._settings.params.admission.mode
        if admission == "allowlist" or index not in self._joiners:  # the trainer is in the genesis
            return None

        max_joins = None
        if admission == "invite":
            max_joins = self._scenario.run.invited or len(self._joiners)

        trainer = self._deps.prepared.trainers[index]
        name = self._deps.prepared.names[trainer.public_key]
        return build_join(self.state.chain, trainer, name, self._deps.prepared.key_seed, max_joins)

    def _start_nodes(self) -> None:
        """Schedule the scenario's events and its time limit, and start the validators of the genesis."""
        actions = ChurnActions(
            start=self._start, leave=self._leave, crash=self._stop, admit=self._admit, remove=self._remove
        )
        plan_churn(self._scenario, self._settings, self.clock, actions)
        self.clock.call_later(self._scenario.run.time_limit, self._give_up)

        for index in range(self._settings.validators):
            if Node("validator", index) in self._running:
                self._validators[index] = self._build_virtual(index)

    def _admit(self, validator: Node) -> None:
        """Let the validators' operators agree that a validator joins."""
        self._agreed_validators.add(validator.index)
        self._approve_soon()

    def _remove(self, node: Node) -> None:
        """Let the validators' operators agree that a node is removed."""
        if node.role == "validator":
            self._agreed_validators.discard(node.index)
        else:
            self._removed_trainers.add(node.index)
        self._approve_soon()

    def _approve_soon(self) -> None:
        self.clock.call_later(0, self._approve)  # wait for all events of this moment, to approve them in one plan

    def _approve(self) -> None:
        """Let each running validator approve the plan that gives the chain the agreed members (CHAIN-14)."""
        prepared = self._deps.prepared
        agreed_keys = tuple(sorted(prepared.validators[index].public_key for index in self._agreed_validators))
        unwanted_keys = {prepared.trainers[index].public_key for index in self._removed_trainers}

        for index, validator in self._validators.items():
            state = validator.follower.state
            keys_to_remove = tuple(sorted(unwanted_keys.intersection(state.core.trainers)))
            configuration = Configuration(agreed_keys, state.params, state.configuration.training)
            names = {key: prepared.names[key] for key in agreed_keys if key not in state.validators}
            plan = Plan(state.chain, state.configured_at, configuration, removed=keys_to_remove, names=names)

            changes_members = bool(keys_to_remove) or agreed_keys != state.validators
            approval = build_approval(state, prepared.validators[index], plan if changes_members else None)
            if approval is not None:
                validator.follower.publish(approval)

    def _give_up(self) -> None:
        self._is_past_time_limit = True

    def _is_finished(self) -> bool:
        if self._is_past_time_limit:
            raise ChainStoppedError(self._explain_stop())
        self._step_attackers()
        return self._rounds in self.collector.tests

    def _explain_stop(self) -> str:
        """Return a message that says why the chain has stopped before its last round."""
        diverged_names = self._list_diverged_validators()
        if len(diverged_names) > self.state.faulty:
            return (
                f"The chain stopped at height {self.state.height}: {', '.join(diverged_names)} have missed a record of "
                "the log. A service would notice that and start again; a simulated validator must be restarted."
            )

        reason = super()._explain_stop()
        if reason.endswith("lower the learning rate."):  # the training has diverged, which no fault explains
            return reason
        when = f"after {self.clock.now_ms / 1000:g} s of virtual time"
        return f"{reason} ({when}; the scenario shows which nodes were cut off, crashed or silent.)"

    def _list_diverged_validators(self) -> list[str]:
        """Return the names of the validators that have read the log to its end, but have missed a record of it."""
        names = []
        for index, validator in sorted(self._validators.items()):
            is_at_end = validator.offset == self.log.offset
            if is_at_end and validator.follower.state.core.log_digest != self.state.core.log_digest:
                names.append(self.state.get_name(self._deps.prepared.validators[index].public_key))
        return names

    def _start(self, node: Node) -> None:
        """Start or restart a node, unless it runs already. A trainer that had left announces its return."""
        if node in self._running:
            return
        self._running.add(node)
        if node in self._departed_nodes:
            self._departed_nodes.remove(node)
            self._announce_status(node.index, Status.PRESENT)

        # The node begins to work when it has downloaded the newest model.
        size_bytes = self._count_download(node)
        now_ms = self.clock.now_ms
        downloaded_ms = self.network.receive(node, now_ms, size_bytes, "heads", "start", now_ms)
        begin = self._start_trainer if node.role == "trainer" else self._start_validator
        self.clock.call_later(downloaded_ms - now_ms, lambda: begin(node))

    def _start_trainer(self, node: Node) -> None:
        self._on_head(node, self.state)

    def _start_validator(self, node: Node) -> None:
        """Start a validator with the newest state, and send it all open updates.

        A real validator gets the state from a ledger.
        """
        if node not in self._running or node.index in self._validators:
            return
        self._validators[node.index] = self._build_virtual(node.index)
        for header in list(self._open.values()):
            self._deliver_to(node.index, header)

    def _leave(self, node: Node) -> None:
        """Stop a node. Unlike in a crash, a trainer first tells the validators."""
        if node.role == "trainer" and node in self._running:
            self._departed_nodes.add(node)
            self._announce_status(node.index, Status.STOPPED)
        self._stop(node)

    def _stop(self, node: Node) -> None:
        self._running.discard(node)
        self.network.forget(node)

        if node.role == "trainer":
            self._trainers.stop(node.index)
        elif node.index in self._validators:
            self._validators.pop(node.index).stop()

    def _build_virtual(self, index: int) -> VirtualValidator:
        """Return a validator with its own clock and connection to the log, and with its attack if it has one."""
        clocks = self._scenario.clocks
        seed = self._settings.seed
        deps = self._deps
        prepared = deps.prepared

        scorer: Scorer = self._build_scorer(BatchScorer, index)
        log: Appender = Uplink(self, Node("validator", index))
        if index in self._accomplices:
            attack, accomplice = self._accomplices[index]
            scorer = attack.wrap_scorer(scorer, accomplice)
            log = attack.wrap_log(log, accomplice)

        # Both errors of the validator's clock are uniform between minus and plus the scenario's limit.
        drift_ppm = round(clocks.drift * (2 * draw_share(seed, "drift", index) - 1))
        offset_ms = round(clocks.offset * (2 * draw_share(seed, "offset", index) - 1))
        clock = NodeClock(self.clock, lambda: node.step(), drift_ppm, offset_ms)  # noqa: PLW0108 - built below

        follower = LiveFollower(log, self.state, clock, self.log.offset, self.log.recall)
        environment = Environment(follower, clock, self.speeds.durations, entropy=self.clock.now_ms.to_bytes(8))
        node = ValidatorNode(environment, prepared.validators[index], scorer, deps.stores.seals)
        return VirtualValidator(node, follower, clock, self.clock, self._scenario.network.poll)

    def _send(self, index: int, header: UpdateHeader, sent_ms: int) -> int:
        """Send an update over the simulated network, and return how many milliseconds after ``sent_ms`` it arrives.

        If the network duplicates the update, the second arrival is scheduled here.
        """
        node = Node("trainer", index)
        update_id = compute_update_id(header).hex()
        size_bytes = header.size_bytes + HEADER_BYTES
        arrival_ms = self.network.send(node, sent_ms, size_bytes, "updates", "update", update_id)

        if self.network.is_doubled("update", update_id):
            second_arrival_ms = self.network.send(node, sent_ms, size_bytes, "updates", "update again", update_id)
            self.clock.call_later(max(1, second_arrival_ms - self.clock.now_ms), lambda: self._arrive(header))
        return arrival_ms - sent_ms

    def _deliver(self, header: UpdateHeader) -> None:
        for validator in self._validators:
            self._deliver_to(validator, header)

    def _deliver_to(self, validator: int, header: UpdateHeader) -> None:
        now_ms = self.clock.now_ms
        size_bytes = header.size_bytes + HEADER_BYTES
        labels = (compute_update_id(header).hex(), now_ms)
        at_ms = self.network.receive(Node("validator", validator), now_ms, size_bytes, header.trainer, *labels)
        self._validators[validator].take_payload(at_ms, header)

    def _ask_to_join(self, index: int, record: bytes) -> None:
        """Send a trainer's request to join to a validator. The validator writes it to the log."""
        now_ms = self.clock.now_ms
        at_ms = self.network.send(Node("trainer", index), now_ms, len(record), "updates", "join", now_ms)

        def relay() -> None:
            if self._validators:
                Uplink(self, Node("validator", min(self._validators))).append(LOG_KEY, record)

        self.clock.call_later(at_ms - now_ms, relay)

    def _announce_status(self, index: int, status: Status) -> None:
        """Send what a trainer's service sends when it stops or starts. The trainer itself may be asleep."""
        identity = self._deps.prepared.trainers[index]
        order = 2 if status is Status.PRESENT else 1  # a start follows a stop in the same millisecond
        number = 1000 * self.clock.now_ms + order  # higher than the numbers of the trainer's own announcements
        record = Presence(self.state.chain, identity.public_key, self.state.height, number, status)
        self._announce(index, sign(record, identity))

    def _announce(self, index: int, record: Announcement) -> None:
        """Send a trainer's announcement to the servers, and from there to every running validator."""
        now_ms = self.clock.now_ms
        size_bytes = len(encode_record(record))
        labels = ("presence", index, record.number) if isinstance(record, Presence) else ("key", index, now_ms)
        at_servers_ms = self.network.send(Node("trainer", index), now_ms, size_bytes, "updates", *labels)

        def deliver() -> None:
            for number, validator in self._validators.items():
                node = Node("validator", number)
                received_ms = self.network.receive(node, at_servers_ms, size_bytes, record.sender, *labels)
                validator.take_announcement(received_ms, record)

        self.clock.call_later(at_servers_ms - now_ms, deliver)

    def _on_append(self, offset: int, record: bytes) -> None:
        now_ms = self.clock.now_ms
        for index, validator in self._validators.items():
            node = Node("validator", index)
            at_ms = self.network.receive(node, now_ms, len(record), "log", "log", offset)
            validator.take_record(at_ms, offset, record)

    def _on_commit(self, state: ChainState) -> None:
        self.trainer_bytes[state.height] = sum(self.network.bytes.get(f"trainer {way}", 0) for way in ("up", "down"))
        super()._on_commit(state)
        if self._removed_trainers or self._changes_validators:
            self._approve()  # validators that were down, or whose approval came at a bad moment, approve now

    def _spread_head(self, state: ChainState) -> None:
        """Send the new head to every awake trainer. The simulated network determines when the head arrives."""
        now_ms = self.clock.now_ms
        for index in self._wake_trainers(state):
            node = Node("trainer", index)
            if node in self._running:
                size_bytes = self._count_download(node)
                at_ms = self.network.receive(node, now_ms, size_bytes, "heads", "head", state.height)
                self.clock.call_later(at_ms - now_ms, functools.partial(self._on_head, node, state))

    def _on_head(self, node: Node, state: ChainState) -> None:
        if node in self._running:
            self._trainers.on_head(node.index, state)

    def _count_download(self, node: Node) -> int:
        """Return how many bytes a node downloads to get the newest model, and note that a trainer now has this model.

        A validator downloads all vectors of the head. A trainer downloads the steps since its last model, or the whole
        model if that is smaller, as a real trainer would.
        """
        head = self.state.head.header
        model_bytes = FLOAT_BYTES * self.state.genesis.model.size
        if node.role == "validator":
            return model_bytes * len(head.vectors)

        last_height = self._trainer_heights.get(node.index)
        self._trainer_heights[node.index] = head.height
        if last_height is None:
            return model_bytes
        return min(model_bytes, (head.height - last_height) * self._step_coding.size_bytes)

    def _forget_old(self, state: ChainState) -> None:
        """Evict models, payloads and states that no running validator needs.

        This is called only when a block was certified, because only then every stored model belongs to a block.
        """
        self._retained_states[state.height] = state
        if not self._validators:
            return

        lowest_height = min(validator.height for validator in self._validators.values())
        for height in sorted(self._retained_states):
            if height <= lowest_height:
                self._retention.on_commit(self._retained_states.pop(height))
        self.log.forget(min(validator.offset for validator in self._validators.values()))


class Uplink:
    """A validator's connection to the log; records arrive in the order in which they were sent."""

    def __init__(self, simulation: FaultyEngine, node: Node) -> None:
        self._simulation = simulation
        self._node = node

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Send a record to the log. The returned future completes when the acknowledgement arrives."""
        network = self._simulation.network
        clock = self._simulation.clock
        labels = ("record", clock.now_ms, hashlib.sha256(value).hexdigest())
        acknowledgement: Future[None] = Future()

        def arrive() -> None:
            self._append(value)
            acknowledged_ms = network.receive(self._node, clock.now_ms, ACK_BYTES, "answers", *labels)
            clock.call_later(acknowledged_ms - clock.now_ms, functools.partial(acknowledgement.set_result, None))

        arrival_ms = network.send(self._node, clock.now_ms, len(value), "log", *labels)
        clock.call_later(arrival_ms - clock.now_ms, arrive)

        if network.is_doubled(*labels):
            second_arrival_ms = network.send(self._node, clock.now_ms, len(value), "log", "again", *labels)
            clock.call_later(second_arrival_ms - clock.now_ms, functools.partial(self._append, value))
        return acknowledgement

    def _append(self, value: bytes) -> None:
        self._simulation.log.append(value)


def build_join(chain: bytes, trainer: Identity, name: str, seed: int, invited: int | None) -> Join:
    """Return a trainer's unsigned request to join.

    Args:
        chain: The chain id.
        trainer: The keys of the trainer that wants to join.
        name: The trainer's name.
        seed: The run's key seed, from which the keys of the operator and of the invitation are derived.
        invited: The number of joins that the invitation allows, or None if no invitation is needed. All joining
            trainers use the same invitation.
    """
    if invited is None:
        return Join(chain, trainer.public_key, name, None)

    operator = derive_operator(seed)
    invitation_identity = derive_identity(seed, "invitation", 0)
    invitation = Invitation(chain, operator.public_key, invitation_identity.public_key, invited, _LAST_HEIGHT)
    message = countersigning_bytes(chain, trainer.public_key, invitation_identity.public_key, name)
    return Join(chain, trainer.public_key, name, sign(invitation, operator), invitation_identity.sign(message))
