"""The specification and its vectors are enough to verify what FLoBC writes."""

import hashlib
import json
import math
import re
from contextlib import closing
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from nacl.bindings import crypto_scalarmult
from nacl.signing import SigningKey, VerifyKey

from flobc.chain.readers import open_chain
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.versions import PAGE_FORMAT
from tests.chains.make_chains import FOLDER as CHAINS
from tests.releases.checks import changed, flip
from tests.releases.sites import read_facts
from tests.support import independent_verifier as stranger
from tests.vectors.make_studies import HERE, build_masks, build_studies, format_json, hash_pages, unpacked_release

ORDER = 2**252 + 27742317777372353535851937790883648493
"""Of Ed25519's group; RFC 8032, section 5.1."""


@pytest.fixture(scope="module")
def release():
    with unpacked_release() as folder:
        yield folder


def load(name):
    return json.loads((HERE / f"{name}.json").read_text())


def test_the_verifier_imports_nothing_of_ours():
    assert not re.search(r"(?m)^\s*(from|import) (flobc|tests|tools|\.)", Path(stranger.__file__).read_text())


def test_the_vectors_are_those_of_the_code():
    for name, build in (("masks", build_masks), ("studies", build_studies)):
        assert load(name) == json.loads(format_json(build())), "if the change is meant, run: make vectors"


def test_a_page_format_has_one_page(release):
    """RESULTS-13."""
    stored = load("pages")
    actual = (PAGE_FORMAT, hash_pages(stored["figures"], release))
    assert actual == (stored["page_format"], stored["digests"]), "raise a released PAGE_FORMAT, and run: make vectors"


@pytest.mark.parametrize("name", ["reconfiguration", "masked", "joint_passes"])
def test_an_export_has_the_same_head(name):
    """CHAIN-44, CHAIN-45."""
    with closing(open_chain(path := CHAINS / f"{name}.flobc.zip")) as reader:
        head = compute_header_digest(reader.require_block(reader.height).header)
        assert stranger.verify_export(path, get_chain_id(reader.genesis).hex()) == head.hex()
        for code, record in {record[0]: record[1:] for record in reader.records()}.items():
            stranger.CHAINS.decode(record, stranger.RECORDS[code])


def test_a_study_leads_from_the_federations_id_to_weights_and_reports(release):
    """STUDY-25, CHAIN-37."""
    folder = release / "results"
    federation = read_facts(release)["federation"]
    bodies = stranger.verify_study(folder, federation)
    assert (len(bodies), bodies["statuses/east"]["state"]) == (8, "finished")
    for name, change, rule in (
        ("model/model.safetensors", flip(-1), "CHAIN-38"),
        ("model/flobc.vector", flip(0), "CHAIN-37"),
        ("model/genesis", flip(8), "CHAIN-1"),
        ("reports/east.json", lambda data: data.replace(b": 0.", b": 1.", 1), "WIRE-9"),
        ("study.json", lambda data: data.replace(b'"east"', b'"eden"'), "STUDY-2"),
    ):
        with changed(folder / name, change), pytest.raises(ValueError, match=rule):
            stranger.verify_study(folder, federation)


def test_invalid_block_of_a_model(release):
    """CHAIN-37, CHAIN-45."""
    folder = release / "model"
    chain = read_facts(release)["chain"]
    assert stranger.verify_model(folder, chain) == json.loads((folder / "flobc.json").read_text())["model_digest"]
    with changed(folder / "flobc.blocks", flip(100)), pytest.raises(ValueError, match="CHAIN-6"):
        stranger.verify_model(folder, chain)


def test_the_vectors_of_cards_and_reports():
    """STUDY-1, STUDY-2, STUDY-25."""
    vectors = load("studies")
    federation = vectors["federation_id"]
    assert list(map(len, stranger.check_federation(vectors["federation"], federation).values())) == [4, 3]
    cards = [stranger.STUDIES.decode(bytes.fromhex(each["bytes"]), "Card") for each in vectors["cards"]]
    assert cards == vectors["federation"]["first"]["cards"]
    for each in vectors["records"]:
        record = stranger.STUDIES.decode(bytes.fromhex(each["bytes"]), "BoardRecord")
        shown = stranger.check_shown(each["shown"], each["kind"], each["site"], federation)
        assert shown == stranger.check_record(record, each["kind"], federation)
        assert shown[0] == each["id"]


def compute_hash(name, *values, function=hashlib.sha512):
    return function(stranger.tag(name) + bytes.fromhex("".join(values))).digest()


def apply_stream(key, part, data):
    return Cipher(algorithms.AES(key[:32]), modes.CTR(part.to_bytes(8) + bytes(8))).encryptor().update(data)


def agree(member, other):
    secret = SigningKey(bytes.fromhex(member["masking_secret"])).to_curve25519_private_key()
    point = VerifyKey(bytes.fromhex(other["masking_key"])).to_curve25519_public_key()
    return crypto_scalarmult(bytes(secret), bytes(point)).hex()


def read_scalar(data):
    return int.from_bytes(data, "little") % ORDER


def test_the_vectors_of_masks():
    """MASK-5, MASK-6."""
    vectors = load("masks")
    for each in vectors["masks"]:
        assert not any(apply_stream(compute_hash("Mask", each["seed"]), each["part"], bytes.fromhex(each["mask"])))
    for index, trainer in enumerate(vectors["trainers"]):
        assert len(trainer["seeds"]["subtracted"]) == index
        seeds = [
            read_scalar(bytes.fromhex(seed)) for sign in ("subtracted", "added") for seed in trainer["seeds"][sign]
        ]
        for other, seed in zip(vectors["trainers"], seeds, strict=True):
            pair = compute_hash(
                "PairSeed", agree(trainer, other), vectors["base"], *sorted((trainer["key"], other["key"]))
            )
            assert (seed == read_scalar(pair)) == (other is not trainer)
        shares = {point: open_box(vectors, trainer, point) for point in (1, 3, 4)}
        factors = {
            own: math.prod(other * pow(other - own, -1, ORDER) for other in shares if other != own) for own in shares
        }
        assert seeds == [sum(factors[point] * shares[point][at] for point in shares) % ORDER for at in range(3)]


def open_box(vectors, trainer, point):
    validator = vectors["validators"][point - 1]
    size = 32 * len(vectors["trainers"])
    key = compute_hash("Box", agree(validator, trainer), vectors["base"], trainer["key"], validator["key"])
    box = apply_stream(key, 0, bytes.fromhex(trainer["boxes"])[size * (point - 1) : size * point])
    shares = [box[start : start + 32] for start in range(0, size, 32)]
    leaves = (compute_hash("Share", share.hex(), function=hashlib.sha256).hex() for share in shares)
    assert compute_hash("ShareList", *leaves, function=hashlib.sha256).hex() == trainer["share_digests"][point - 1]
    return list(map(read_scalar, shares))
