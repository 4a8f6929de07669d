"""What a trainer keeps on disk of the updates that it has signed."""

from pathlib import Path

from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.adapters.filesystem.stores import FilePayloads
from flobc_trainer.update_spool import TrainerStorage
from tests.support.payloads import build_payload


def test_the_last_signed_header_outlives_its_update(tmp_path: Path) -> None:
    """ROUND-2: the spool and the topic delete old updates, and a ledger that lags may show their base again."""
    payload = build_payload(base_height=4)
    header = payload.header
    storage = TrainerStorage(FilePayloads(tmp_path), FileLastHeader(tmp_path, header.chain, header.trainer))
    assert storage.store(payload)
    storage.spool.drop([header.update_id])
    assert FileLastHeader(tmp_path, header.chain, header.trainer).load() == header
