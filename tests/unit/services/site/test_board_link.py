"""A site acts only on a board that it has read to the end."""

from flobc.protocol.encoding import encode
from flobc_site.board_link import BoardLink
from tests.support.memory_topics import MemoryBroker
from tests.support.studies import FEDERATION, build_proposal, sign
from tests.support.waiting import wait_until


def test_no_board_is_shown_before_its_last_record_is_read(monkeypatch):
    topic = MemoryBroker().open("board")
    record = sign("north", build_proposal())
    topic.append(record.site, encode(record))
    link = BoardLink(lambda: topic, FEDERATION)
    read = topic.read
    shown = []

    def record_and_read(timeout_s):
        shown.append(link.board)
        return read(timeout_s)

    monkeypatch.setattr(topic, "read", record_and_read)
    link.start()
    try:
        wait_until(lambda: len(shown) >= 2, "two reads")
    finally:
        link.stop()

    assert shown[0] is None
    assert list(shown[1].studies) == [record.digest]
