"""A second verifier, which knows only spec/. It imports nothing of FLoBC, and reads its layouts from spec/LAYOUTS.md.

It checks certificates, bodies, stored models and payloads, tensors, consents and reports. It replays no log.
Values are as in the JSON files: a message is a dictionary, and bytes are hex. Invalid input raises ValueError.
"""

import hashlib
import io
import json
import math
import re
import zipfile
import zlib
from pathlib import Path

from blake3 import blake3
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

SPEC = Path(__file__).parents[2] / "spec"


def require(condition, rule):
    if not condition:
        raise ValueError(rule)


def take(stream, size):
    data = stream.read(size)
    require(len(data) == size, "WIRE-3")
    return data


def parse_type(words):
    word = next(words)
    if word == "choice":
        return "str", next(words).split("|")
    count = {"tuple": 1, "optional": 1, "dict": 2}.get(word, 0)
    return "I64" if word == "int" else word, *(parse_type(words) for _ in range(count))


class Wire:
    """The encoding of WIRE-2, for the layouts in some sections of LAYOUTS.md."""

    def __init__(self, text):
        self.messages = {}
        for name, lines in re.findall(r"(?m)^(\w+)\n((?:    .*\n)+)", text):
            rows = [line.split() for line in lines.splitlines()]
            if not rows[0][1].isdecimal():  # any other name is an enumeration
                self.messages[name] = {row[0]: parse_type(iter(row[1:])) for row in rows}

    def read(self, stream, kind, *inner):
        if kind in self.messages:
            return {name: self.read(stream, *each) for name, each in self.messages[kind].items()}
        if kind == "optional":
            return self.read(stream, *inner[0]) if self.read(stream, "bool") else None
        if kind in ("tuple", "dict"):
            items = [[self.read(stream, *each) for each in inner] for _ in range(self.read(stream, "U32"))]
            return dict(items) if kind == "dict" else [item for (item,) in items]
        if kind.startswith(("bytes", "str")):
            data = take(stream, int(kind[5:] or self.read(stream, "U32")))
            return data.decode() if kind == "str" else data.hex()
        size, is_signed = get_width(kind)
        return int.from_bytes(take(stream, size), signed=is_signed)

    def encode(self, value, kind, *inner):
        if kind in self.messages:
            return b"".join(self.encode(value[name], *each) for name, each in self.messages[kind].items())
        if kind == "optional":
            return b"\0" if value is None else b"\1" + self.encode(value, *inner[0])
        if kind in ("tuple", "dict"):
            items = value.items() if kind == "dict" else zip(value, strict=True)
            parts = (self.encode(part, *each) for item in items for part, each in zip(item, inner, strict=True))
            return len(value).to_bytes(4) + b"".join(parts)
        if kind.startswith(("bytes", "str")):
            data = value.encode() if kind == "str" else bytes.fromhex(value)
            return data if kind[5:] else len(data).to_bytes(4) + data
        size, is_signed = get_width(kind)
        return value.to_bytes(size, signed=is_signed)

    def decode(self, data, kind):
        value = self.read(io.BytesIO(data), kind)
        require(self.encode(value, kind) == data, "WIRE-1")
        return value

    def digest(self, value, kind):
        return hashlib.sha256(tag(kind) + self.encode(value, kind)).hexdigest()

    def cover(self, value, kind):
        """Return the tag and the fields before the signature."""
        return tag(kind) + self.encode(value, kind)[:-64]


def get_width(kind):
    return (int(kind[1:]) // 8, kind[0] == "I") if re.fullmatch(r"[UI]\d+", kind) else (1, False)


LAYOUTS = (SPEC / "LAYOUTS.md").read_text()
CHAINS = Wire(LAYOUTS.partition("## Studies")[0])
STUDIES = Wire(LAYOUTS)
RECORD_RULE = (SPEC / "WIRE.md").read_text().partition("**WIRE-10**")[2].partition("Other types")[0]
RECORDS = {int(code): name for code, name in re.findall(r"(\d+) ([A-Z]\w+)", RECORD_RULE)}


def read_genesis(data):
    return CHAINS.decode(data, "Genesis")


def tag(name):
    text = f"flobc/1/{name}".encode()
    return bytes([len(text)]) + text


def require_signature(key, signature, data):
    try:
        Ed25519PublicKey.from_public_bytes(bytes.fromhex(key)).verify(bytes.fromhex(signature), data)
    except InvalidSignature:
        raise ValueError("WIRE-9") from None


def compute_root(leaves):
    if len(leaves) < 2:
        return hashlib.sha256(b"\0" + leaves[0] if leaves else b"").hexdigest()
    half = 1 << (len(leaves) - 1).bit_length() - 1
    return hashlib.sha256(bytes.fromhex(f"01{compute_root(leaves[:half])}{compute_root(leaves[half:])}")).hexdigest()


def compute_model_digest(genesis, data):
    width = 4 * genesis["model"]["chunk_size"]
    return compute_root([blake3(data[start : start + width]).digest() for start in range(0, len(data), width)])


def split_frames(data, extra=0):
    stream = io.BytesIO(data)
    while stream.tell() < len(data):
        yield take(stream, extra + int.from_bytes(take(stream, 4)))


def check_body(wire, header, body):
    for name, kind in (("decisions", "Decision"), ("evidence", "Evidence"), ("passes", "ScoringPass")):
        require(header[f"{name}_root"] == compute_root([wire.encode(item, kind) for item in body[name]]), "CHAIN-7")
    require(header["unmasking"] == (body["unmasking"] and wire.digest(body["unmasking"], "Unmasking")), "CHAIN-7")
    for decision, update, votes in zip(body["decisions"], body["headers"], body["votes"], strict=True):
        require_signature(update["trainer"], update["signature"], wire.cover(update, "UpdateHeader"))
        require(decision["update"] == wire.digest(update | {"signature": "00" * 64}, "UpdateHeader"), "ROUND-2")
        require(decision["votes"] == wire.digest(votes, "CountedVotes"), "CHAIN-7")


def check_blocks(genesis, encoded, chain):
    """Return the blocks from height 1 on."""
    wire = CHAINS
    require(wire.digest(genesis, "Genesis") == chain, "CHAIN-1")
    blocks = [wire.decode(data, "Block") for data in encoded]
    validators = genesis["validators"]

    digest = None
    for height, block in enumerate(blocks, 1):
        header = block["header"]
        require((header["chain"], header["height"], block["version"]) == (chain, height, 1), "CHAIN-8")
        require(digest in (None, header["parent"]) and header["validators"] == validators, "CHAIN-8")

        digest = wire.digest(header, "Header")
        signers = [seal["validator"] for seal in block["certificate"]]
        require(signers == sorted({*signers} & {*validators}) and 3 * len(signers) > 2 * len(validators), "CHAIN-6")
        for seal in block["certificate"]:
            require((seal["chain"], seal["height"], seal["header"]) == (chain, height, digest), "CHAIN-6")
            require_signature(seal["validator"], seal["signature"], wire.cover(seal, "Seal"))

        check_body(wire, header, block["body"])
        validators = (header["next_configuration"] or header)["validators"]
    return blocks


def verify_export(path, chain):
    """Return the digest of the newest header."""
    with zipfile.ZipFile(path) as export:
        entries = {name: export.read(name) for name in sorted(export.namelist())}
    genesis = read_genesis(entries["genesis"])
    blocks = check_blocks(genesis, [data for name, data in entries.items() if name.startswith("blocks/")], chain)

    updates = [update for block in blocks for update in block["body"]["headers"]]
    for name, data in entries.items():
        if name.startswith("models/"):
            require(compute_model_digest(genesis, data) == Path(name).stem, "AGG-3")
        if name.startswith("payloads/"):
            record, *chunks = split_frames(data)
            update = CHAINS.decode(record[1:], RECORDS[record[0]])
            root = compute_root([blake3(chunk).digest() for chunk in chunks])
            require(update in updates and update["payload_root"] == root, "WIRE-16")

    for frame in split_frames(entries["log"], extra=4):
        require(zlib.crc32(frame[4:]).to_bytes(4) == frame[:4], "CHAIN-44")
    return CHAINS.digest(blocks[-1]["header"], "Header")


def verify_model(folder, chain):
    """Return the digest of a model whose tensors are all trained, and in float32."""
    genesis = read_genesis((folder / "genesis").read_bytes())
    blocks = check_blocks(genesis, split_frames((folder / "flobc.blocks").read_bytes()), chain)

    vector = io.BytesIO((folder / "flobc.vector").read_bytes())
    digest = compute_model_digest(genesis, vector.getvalue())
    require(digest == (blocks[-1]["header"]["model"] if blocks else genesis["initial_model"]), "CHAIN-37")

    file = io.BytesIO((folder / "model.safetensors").read_bytes())
    index = json.loads(take(file, int.from_bytes(take(file, 8), "little")))
    values = file.read()
    for tensor in genesis["model"]["tensors"]:
        stored = index[tensor["name"]]
        require((stored["dtype"], stored["shape"]) == ("F32", tensor["shape"]), "CHAIN-38")
        require(values[slice(*stored["data_offsets"])] == take(vector, 4 * math.prod(tensor["shape"])), "CHAIN-38")
    return digest


def check_federation(file, federation):
    """Return the members' keys by name, for the digest of each version."""
    require(STUDIES.digest(file["first"], "FederationVersion") == federation, "STUDY-2")

    versions = {}
    parent = None
    for change in ({"version": file["first"]}, *file["changes"]):
        version = change["version"]
        digest = STUDIES.digest(version, "FederationVersion")
        for card in version["cards"]:
            require_signature(card["key"], card["signature"], STUDIES.cover(card, "Card"))

        if parent is not None:
            approving = {item["site"] for item in change["approvals"]} & {*versions[parent].values()}
            require(version["parent"] == parent and 3 * len(approving) > 2 * len(versions[parent]), "STUDY-2")
            for item in change["approvals"]:
                require_signature(item["site"], item["signature"], tag("Approval") + bytes.fromhex(digest))

        versions[digest] = {card["name"]: card["key"] for card in version["cards"]}
        parent = digest
    return versions


def check_record(record, kind, federation):
    """Return the id and the body of a board's record."""
    require((record["federation"], record["kind"]) == (federation, kind), "STUDY-3")
    digest = hashlib.sha256(STUDIES.cover(record, "BoardRecord")).digest()
    require_signature(record["site"], record["signature"], tag("BoardRecord") + digest)
    body = bytes.fromhex(record["body"])
    return digest.hex(), STUDIES.decode(body, kind)


def check_shown(shown, kind, key, federation):
    """Like ``check_record``, for a body that is shown with its signature."""
    if kind == "Report":
        figures = json.dumps(shown["figures"], separators=(",", ":"), ensure_ascii=False)
        shown = shown | {"figures": "" if shown["figures"] is None else figures}
    record = {"federation": federation, "site": key, "kind": kind, "body": STUDIES.encode(shown, kind).hex()}
    return check_record(record | {"signature": shown["signature"]}, kind, federation)


def verify_study(folder, federation):
    """Return the reports and statuses by path. The study has no agreed sizes, and all of its sites train."""
    proof = json.loads((folder / "study.json").read_text())
    study, proposal = check_record(proof["proposal"], "Proposal", federation)
    keys = check_federation(proof["federation"], federation)[proposal["version"]]
    require(proof["proposal"]["site"] in keys.values(), "STUDY-3")

    require({record["site"] for record in proof["consents"]} <= {keys[name] for name in proposal["sites"]}, "STUDY-5")
    consents = [check_record(record, "Consent", federation)[1] for record in proof["consents"]]
    start = {"study": study, "consents": proof["consents"], "signature": proof["start_signature"]}
    salt, _ = check_shown(start, "Start", proof["proposal"]["site"], federation)

    sites = {key: name for name, key in keys.items()}
    nodes = {}
    names = {}
    for role in ("trainer", "validator"):
        nodes[f"{role}s"] = sorted(consent[role] for consent in consents if consent[role])
        for record, consent in zip(proof["consents"], consents, strict=True):
            if consent[role]:
                names[consent[role]] = sites[record["site"]]

    chain = CHAINS.digest(proposal["genesis"] | nodes | {"salt": salt, "names": dict(sorted(names.items()))}, "Genesis")
    verify_export(folder / "chain.flobc.zip", chain)
    model = verify_model(folder / "model", chain)

    bodies = {
        f"{name}/{path.stem}": check_shown(json.loads(path.read_text()), kind, keys[path.stem], federation)[1]
        for name, kind in (("reports", "Report"), ("statuses", "Status"))
        for path in (folder / name).iterdir()
    }
    for body in (*consents, *bodies.values()):
        require((body["study"], body.get("model", model)) == (study, model), "STUDY-21")
        require(body.get("start") in (None, salt), "STUDY-30")
    return bodies
