"""STUDY-24: who is online."""

from dataclasses import replace

import pytest

from flobc.protocol.encoding import decode, encode
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.studies.rules.presence import HEARTBEAT_S, OFFLINE_S, MemberPresence, Presence
from flobc.study_proof.records import BoardRecord, Heartbeat, decode_body, sign_record
from flobc.version import __version__
from tests.support.studies import FEDERATION, KEYS


class Network:
    def __init__(self):
        self.sites = {name: Presence(KEYS[name]) for name in ("north", "south")}
        self.clocks = {"north": 1_000_000, "south": 9_000_000}
        self.sent = []

    def deliver(self, *records):
        for name, site in self.sites.items():
            for record in records:
                site.on_record(FEDERATION, record, self.clocks[name])

    def run(self, seconds, replayed=()):
        for _ in range(seconds):
            for name, site in self.sites.items():
                self.clocks[name] += 1
                if record := site.build_heartbeat(FEDERATION, self.clocks[name]):
                    self.sent.append(record)
                    self.deliver(record, *replayed)
        return self.sites["north"].describe_members(FEDERATION, self.clocks["north"])["south"]


@pytest.fixture
def network():
    network = Network()
    assert network.run(2) == MemberPresence("online", __version__, None, PROTOCOL_VERSION)
    return network


@pytest.mark.parametrize("name", ["north", "south"])
@pytest.mark.parametrize("jump_s", [-5000, 5000])
def test_a_clock_that_jumps_makes_no_site_offline(network, name, jump_s):
    network.clocks[name] += jump_s
    states = [network.run(1).state for _ in range(2 * OFFLINE_S)]
    assert "offline" not in states
    assert states[-1] == "online"


def test_a_replay_keeps_no_site_online(network):
    del network.sites["south"]
    old = tuple(network.sent)
    assert network.run(OFFLINE_S, old).state == "offline"
    network.sites["north"] = Presence(KEYS["north"])
    assert network.run(OFFLINE_S - 1, old).state == "unknown"
    assert network.run(2, old).state == "offline"


def test_a_replay_hides_no_site_and_causes_no_flood(network):
    old = tuple(network.sent)
    assert network.run(20 * HEARTBEAT_S, old).state == "online"
    assert len(network.sent) - len(old) <= 2 * 2 * 20


def test_a_site_that_hears_nothing_calls_no_member_offline(network):
    network.deliver = lambda *_: None
    assert network.run(2 * OFFLINE_S).state == "unknown"


def test_only_the_members_own_valid_heartbeat_counts(network):
    del network.sites["south"]
    network.run(OFFLINE_S)
    body = Heartbeat(bytes(32), 0, "7.0", (decode_body(Heartbeat, decode(BoardRecord, network.sent[-1])).nonce,))
    invalid = (
        replace(sign_record(KEYS["west"], FEDERATION.id, body), site=KEYS["south"].public_key),
        sign_record(KEYS["south"], bytes(32), body),
        sign_record(KEYS["south"], FEDERATION.id, replace(body, software="two\nlines")),
    )
    network.deliver(b"", b"garbage", *map(encode, invalid))
    assert network.run(0).state == "offline"
    network.deliver(encode(sign_record(KEYS["south"], FEDERATION.id, body)))
    assert network.run(0) == MemberPresence("online", "7.0", None, PROTOCOL_VERSION)


def test_a_flood_of_heartbeats_names_their_signer_and_leaves_it_online(network):
    """STUDY-32."""
    assert not network.run(2 * OFFLINE_S).is_flooding
    of_south = next(record for record in network.sent if decode(BoardRecord, record).site == KEYS["south"].public_key)
    network.deliver(*[of_south] * 50)
    south = network.run(1)
    assert (south.state, south.is_flooding) == ("online", True)


def test_invalid_heartbeat_that_is_too_long(network):
    """STUDY-32."""
    nonce = decode_body(Heartbeat, decode(BoardRecord, network.sent[0])).nonce
    for num_nonces, state in ((1_000, "unknown"), (512, "online")):
        heartbeat = Heartbeat(bytes(32), 0, __version__, (nonce,) * num_nonces)
        network.deliver(encode(sign_record(KEYS["west"], FEDERATION.id, heartbeat)))
        assert network.sites["north"].describe_members(FEDERATION, network.clocks["north"])["west"].state == state
