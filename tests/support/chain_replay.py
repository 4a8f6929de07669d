"""Replays a chain with the parts of an embedded run: its follower, its engine, its ledger, and no service."""

from flobc.adapters.memory_stores import MemoryBlocks, MemoryLog, MemoryModels, MemoryPayloads
from flobc.chain.readers import ChainReader
from flobc.node.certified_models import CertifiedModels
from flobc.node.chain_followers import SharedLog
from flobc.node.learning_engine import LearningEngine
from flobc.node.payload_encryption import PayloadReader
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state


def replay(reader: ChainReader) -> tuple[list[Block], dict[int, bytes]]:
    """The blocks that the chain's log leads to, and the digest of the model that its payloads make at each height.

    Models are made when the log closes a round, as validators make them: from the model before and the closed round,
    not from what any block says.
    """
    genesis = reader.genesis
    state = build_initial_state(genesis)
    log = MemoryLog()
    models = MemoryModels()
    payloads = MemoryPayloads()
    blocks = MemoryBlocks(state.head_digest)

    first = reader.model(genesis.initial_model)
    assert first is not None
    models.put(genesis.initial_model, first)

    payload_reader = PayloadReader(genesis, reader.keys, reader.secrets)
    engine = LearningEngine(genesis, CertifiedModels(models), payloads.get, reader=payload_reader)
    follower = SharedLog(log, state)
    follower.subscribe(on_commit=lambda state: blocks.append(state.head))

    made = {0: state.head.header}
    for record in reader.records():
        log.append(record)
        follower.catch_up()
        closed = follower.state.closed
        if closed is None or closed.height in made or closed.height > reader.height:
            continue

        for decision in closed.body.decisions:
            payload = reader.payload(decision.update)
            assert payload is not None, f"the payload of {decision.update.hex()[:12]} is not in {reader.name}"
            payloads.put(decision.update, payload)
        made[closed.height] = closed.build_proposal(engine.aggregate(closed, made[closed.height - 1])).header

    actual = [block for block in map(blocks.get, range(1, blocks.height + 1)) if block is not None]
    return actual, {height: header.model for height, header in made.items()}
