"""A federation of four sites that share a board in memory."""

from dataclasses import replace
from datetime import datetime
from hashlib import sha256

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from flobc.learning.user_code.importing import compute_listing_digest
from flobc.protocol.encoding import compute_digest, encode
from flobc.protocol.identity import Identity
from flobc.protocol.params import ChainParams, PrivacyParams
from flobc.protocol.sync_schemes import SyncParams
from flobc.studies.results.figures import Flow, SiteFigures
from flobc.studies.rules.board import apply_record, build_board, conclude_proposal
from flobc.studies.rules.checks import Check
from flobc.studies.rules.consent import apply_board, approve
from flobc.studies.rules.policy import parse_policy
from flobc.studies.rules.site_state import Site, SiteState
from flobc.studies.rules.unpublished_records import list_unpublished
from flobc.study_proof.documents import decode_document, encode_document
from flobc.study_proof.federation import build_card, build_federation_file
from flobc.study_proof.records import Proposal, sign_record
from tests.support.dialogue import build_genesis

NAMES = ("east", "north", "south", "west")
KEYS = {name: Identity.from_seed(sha256(name.encode()).digest()) for name in (*NAMES, "stranger")}
DEADLINE_S = 1000
CODE = {"task.py": b"raise SystemExit('This code must not run.')\n"}
FIGURES = SiteFigures(rows="test", min_patients=5, flow=Flow(patients=1000, train=600, validation=200, test=200))
PASSED = Check(data="da7a", patients=1000, trained=600, validated=200, figures=FIGURES)


class EveryCheck(dict):
    """Checks by study. All others have passed."""

    def __contains__(self, study):
        return True

    def __missing__(self, study):
        return PASSED

    def get(self, study):
        return self[study]


def build_certificate(*, is_authority=False):
    key = Ed25519PrivateKey.from_private_bytes(bytes(32))
    name = x509.Name.from_rfc4514_string("CN=site")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, datetime(2020, 1, 1), datetime(2040, 1, 1))
    builder = builder.add_extension(x509.BasicConstraints(is_authority, None), critical=True)
    return builder.sign(key, None).public_bytes(Encoding.PEM).decode()


CARDS = {name: build_card(key, name, build_certificate(), f"{name}:7000", ["patients"]) for name, key in KEYS.items()}
FEDERATION = build_federation_file("oncology", "kafka:9094", [CARDS[name] for name in NAMES])
PARAMS = ChainParams(sync=SyncParams(min_updates=3), codec="int16")
GENESIS = replace(build_genesis(0, 0, PARAMS), task="synthetic", training='{"learning_rate":0.037}')


def build_proposal(name="relapse", files=None, noise=0, genesis=GENESIS, **changes):
    if files:
        genesis = replace(genesis, task="task.py", code=compute_listing_digest(files, ()))
    if noise:
        genesis = replace(genesis, params=replace(genesis.params, privacy=PrivacyParams(noise)))
        genesis = replace(genesis, training='{"epochs":null,"learning_rate":0.037,"steps":1}')
    version = compute_digest(FEDERATION.first)
    proposal = Proposal(
        version, name, "Predict relapse", NAMES, "patients", 10, 3, 2, DEADLINE_S, 0, genesis, files or {}
    )
    return replace(proposal, **changes)


def build_description(name="overview", **changes):
    return build_proposal(name, rounds=0, min_validators=0, **changes)


def sign(name, body):
    return sign_record(KEYS[name], FEDERATION.id, body)


def build_site(name, dataset="", slots=2):
    return Site(
        KEYS[name],
        parse_policy("site.yaml", f"slots: {slots}\ndatasets:\n  patients: {{path: /p, {dataset}}}"),
        checks=EveryCheck(),
    )


def restart(state):
    return decode_document(SiteState, encode_document(state), "state.json")


class Sites:
    """Honest sites with one policy. North proposes, and every site restarts between deciding and publishing."""

    def __init__(self, dataset="", slots=2):
        self.sites = {name: build_site(name, dataset, slots) for name in NAMES}
        self.states = {name: SiteState(KEYS[name].public_key, FEDERATION) for name in NAMES}
        self.board = build_board(FEDERATION)

    def publish(self, record):
        self.board = apply_record(self.board, encode(record))
        assert self.board.last_problem is None

    def step(self, now_s=0):
        for name, site in self.sites.items():
            self.states[name] = restart(apply_board(site, self.states[name], self.board, now_s))
            for record in list_unpublished(site, self.states[name], self.board):
                self.publish(record)

    def propose(self, proposal, approving=()):
        record = sign("north", proposal)
        self.publish(record)
        for name in approving:
            self.states[name] = approve(self.sites[name], self.states[name], self.board, record.digest, 0)
        self.step()
        return self.board.studies[record.digest]

    def conclude(self, name="relapse", now_s=DEADLINE_S):
        self.publish(sign("north", conclude_proposal(self.board.find_study(name), now_s)))
        self.step()
        return self.board.find_study(name)
