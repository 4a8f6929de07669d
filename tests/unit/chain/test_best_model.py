"""A ledger keeps the best model, and proves it after its block was deleted (CHAIN-35)."""

from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest

from flobc import verify
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.analysis.delivered_model import choose_height
from flobc.chain.best_model import find_best
from flobc.chain.export import export_chain
from flobc.chain.local_system_directory import save_plan
from flobc.chain.model_history import SHORTEST_INTERVAL, ModelHistory
from flobc.chain.readers import open_chain
from flobc.chain.readers.remote_ledgers import LedgerReader
from flobc.chain.readers.stopped_system import OfflineReader
from flobc.chain.rebuild_ledger import read_recorded, rebuild
from flobc.errors import VerificationError
from flobc.model_export.export import export_folder
from flobc.model_export.proof import verify_model
from flobc.node.retention import Retention
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.system import keep_best
from flobc.ports.topics import get_topic_names
from flobc.protocol.best_model import choose_best
from flobc.protocol.blocks import CertifiedHeader
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import encode
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper
from flobc_validator.best_model_keeper import BestModelKeeper
from tests.support.dialogue import Chain
from tests.support.stepped_chain import SteppedChain, build_ledger_stores
from tests.support.stopped_system import PLAN, write_partition, write_redis


def test_the_first_of_equals_stays_until_the_validators_change():
    header = SteppedChain().headers[0]
    parent, best, heights = CertifiedHeader(header, ()), None, []
    for height, (loss, key) in enumerate([(5, b"a"), (3, b"a"), (3, b"a"), (None, b"b"), (9, b"b")], 1):
        child = CertifiedHeader(replace(header, height=height, loss=loss, validators=(key,)), ())
        parent, best = child, choose_best(best, parent, child)
        heights.append(best.height)
    assert heights == [0, 1, 1, 1, 4]


@pytest.mark.parametrize(("losses", "delivered"), [((5, None, None), 3), ((5, None, 6), 0)])
def test_an_early_model_is_delivered_only_if_the_last_block_states_a_loss(losses, delivered):
    """STUDY-20. Otherwise the broker and a liar could leave all trained models unmeasured."""
    chain = Chain()
    for loss in losses:
        for validator in range(0 if loss is None else 3):
            chain.report(validator, loss)
        chain.play_round()

    blocks = {block.height: block for block in chain.blocks}
    server = LedgerServer(chain.genesis, SimpleNamespace(height=len(blocks), get=blocks.get), {}, {})
    try:
        with closing(LedgerReader([server.start("127.0.0.1:0")])) as reader:
            assert choose_height(reader) == delivered
    finally:
        server.stop(0)


def record(blocks):
    """Record a chain whose model 3 is the best, with a restart before each block."""
    stepped, chain = SteppedChain("int16", 4), Chain()
    chain.genesis = stepped.genesis = replace(stepped.genesis, training="{}")
    chain.state = build_initial_state(stepped.genesis)
    stores = build_ledger_stores(stepped.genesis)

    for height in range(1, blocks + 1):
        for validator in range(4):
            chain.report(validator, loss=1000 + abs(height - 4), metric=0)
        chain.close_round()
        state = encode(chain.state.core)
        made = stepped.grow()
        block = chain.commit(made.model, model_step=made.model_step, optimizer=made.optimizer)

        history = ModelHistory(stepped.genesis, stores, stepped)
        assert history.has_first()
        history.add(block.header)
        history.compare(block.certified_header)
        stores.states.put(block.header.state, state)
        stores.blocks.append(block)
        history.take_snapshot_if_due(block.header)
    return stepped, chain, stores, history


def test_a_full_store_keeps_a_best_model_that_it_had_only_as_steps():
    stepped, _, stores, history = record(7)
    digest = stepped.headers[3].model
    assert not stores.models.has(digest)
    history.make_room()
    assert np.array_equal(history.get(digest), stepped.vectors[digest])


def test_the_best_model_outlasts_restarts_pruning_a_stop_and_rebuilds(tmp_path):
    stepped, chain, stores, history = record(3 * SHORTEST_INTERVAL + 1)
    assert history.get(stepped.headers[4].model) is None

    keeper = CheckpointKeeper()
    for offset, step in enumerate(fold_log(build_initial_state(stepped.genesis), chain.log), 1):
        keeper.take(step, offset)
    for height in range(1, keeper.newest.height):
        stores.blocks.drop(height)

    parts = (stepped.genesis, stores.blocks, stores.states, history)
    server = LedgerServer(*parts, get_checkpoint=lambda: keeper.newest, get_best=stores.index.get_best)
    try:
        with closing(LedgerReader([server.start("127.0.0.1:0")])) as reader:
            best = find_best(reader)
            assert export_folder(reader, tmp_path / "best", best.height)["height"] == 3

            recorded = list(read_recorded(reader))
            rebuilt = build_ledger_stores(stepped.genesis)
            rebuild(reader, rebuilt)
            assert rebuilt.index.get_best() == best
            assert rebuilt.models.has(best.block.header.model)

            keep_best(tmp_path / "system", [reader.name])
            assert verify_model(tmp_path / "best").height == 3

            export_chain(reader, tmp_path / "ledger.zip")
            assert verify(tmp_path / "ledger.zip") == verify(reader.name)

            forged = replace(best.child, header=replace(best.child.header, loss=0))
            stores.index.put_best(replace(best, child=forged))
            with pytest.raises(VerificationError):
                find_best(reader)
    finally:
        server.stop(0)
    assert np.array_equal(
        np.fromfile(tmp_path / "best" / "flobc.vector", "<f4"), stepped.vectors[stepped.headers[3].model]
    )

    root = tmp_path / "system"
    (root / "settings.json").write_text("{}")
    save_plan(root, PLAN)
    (root / "genesis").write_bytes(encode(stepped.genesis))
    write_redis(root, recorded, keeper.newest)
    log = f"{get_topic_names(stepped.genesis).log}-0"
    write_partition(root / "kafka" / "data", log, chain.log)
    min((root / "kafka" / "data" / log).iterdir()).unlink()

    export_chain(OfflineReader(root), tmp_path / "chain.zip", payloads=False)
    for name, opened in (("stopped", OfflineReader(root)), ("exported", open_chain(tmp_path / "chain.zip"))):
        with closing(opened):
            assert opened.first > best.height
            assert export_folder(opened, tmp_path / name, find_best(opened).height)["height"] == 3


def test_a_dead_ledger_does_not_keep_a_system_from_stopping(tmp_path, caplog):
    keep_best(tmp_path, [f"127.0.0.1:{find_free_port()}"])
    assert "export it after the next start" in caplog.text
    assert not list(tmp_path.iterdir())


def test_a_studys_validator_keeps_the_best_model_through_a_restart(tmp_path):
    """STUDY-20."""
    stepped, chain, _, _ = record(9)
    for step in fold_log(build_initial_state(stepped.genesis), chain.log):
        if step.committed is None:
            continue
        if step.committed.height in (1, 7):
            retention = Retention(Mock(), None, stepped.genesis.first_vectors)
            keeper = BestModelKeeper(tmp_path / "best", retention)
        retention.on_block(step.committed.header)
        retention.on_commit(step.after)
        keeper.on_block(step.before.head.certified_header, step.committed.certified_header)
    # From height 5 on, models are still bases of updates (ROUND-4).
    assert [height for height in range(1, 7) if stepped.headers[height].model in retention.models] == [3, 5, 6]


def test_a_ledger_that_missed_the_best_model_asks_the_validators():
    """STUDY-20."""
    stepped, _, stores, history = record(9)
    stores.steps.keep_only(frozenset())
    digest = stepped.headers[3].model
    assert np.array_equal(history.get(digest), stepped.vectors[digest])
    assert history.get(stepped.headers[4].model) is None
