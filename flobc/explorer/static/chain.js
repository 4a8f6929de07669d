// Decode the chain's canonical encoding in the browser: headers, decisions, votes, scoring passes, seals and the
// genesis's validators (WIRE-1). Compute digests (WIRE-8) and Merkle trees (WIRE-14).

import { sha256 } from "./vendor/noble-hashes/sha2.js";
import { bytesToHex, concatBytes, hexToBytes } from "./vendor/noble-hashes/utils.js";

const CLOSINGS = ["genesis", "complete", "majority", "deadline", "reconfiguration", "keys"];

const FAULTS = ["none", "bad length", "bad encoding", "non finite", "out of range", "norm mismatch", "norm bound"];
const TREATMENTS = [
  "unused", "used", "shortened", "reweighted", "per coordinate", "left out", "too long", "undisclosed",
];
// The same words as in flobc/chain/summary.py, by reason, by treatment, and by level.
const REASONS = [
  ["accepted", null], ["low score", "rejected for its score"], ["fault", "rejected for a fault"],
  ["superseded", "replaced by a newer update"], ["low trust", "rejected for low trust"],
  ["backstop", "left out by the backstop"], ["too few", "left out, because too few updates were usable"],
  ["not unmasked", "left out, because the round's sum could not be unmasked"],
];
const BY_TREATMENT = [
  "has no weight", "used", "used, but shortened", "used, but reweighted by the rule", "used per coordinate",
  "left out by the rule", "left out by the rule for its length", "given to a plug-in rule",
];
const BACKSTOPS = ["did not act", "step without the server optimiser", "shorter step", "no step"];
const WEIGHT_ONE = 2 ** 20, FACTOR_ONE = 2 ** 16;

// The layouts here are today's. For an earlier protocol version, the server says which fields it lacks, and how it
// numbers the reasons (CHAIN-40).
let laterFields = [], reasons = REASONS;
export function useOldLayouts(old) {
  laterFields = old.lacks;
  reasons = old.reasons;
}
const has = (field) => !laterFields.includes(field);

export const isScored = ({ reason }) => !["fault", "superseded"].includes(reason);

export function describeOutcome({ reason, fault, treatment }) {
  const isHeldBack = ["backstop", "too few", "not unmasked"].includes(reason);
  if (isHeldBack || treatment === "left out" || treatment === "too long") return "left out";
  return reason === "fault" ? FAULTS[fault] : reason;
}

// Numbers on a page are rounded, so they may differ from the exact value by half of their last digit.
export const isMillionths = (shown, value) => Math.abs(Number(shown) - Number(value) / 1e6) <= 0.00005001;
export const isWeight = (shown, weight) => Math.abs(parseFloat(shown) - (100 * weight) / WEIGHT_ONE) <= 0.05001;
export const isClip = (shown, clip) => isWeight(shown, (clip * WEIGHT_ONE) / FACTOR_ONE);
export const isLoss = (shown, loss) => Math.abs(Number(shown) - loss) <= 0.00001 * Math.abs(loss);

class Reader {
  constructor(data) {
    this.data = data;
    this.view = new DataView(data.buffer, data.byteOffset, data.length);
    this.offset = 0;
  }

  // Advance by `size` bytes, and return where they begin.
  move(size) {
    const start = this.offset;
    if (start + size > this.data.length) throw new Error("the bytes end too early");
    this.offset += size;
    return start;
  }

  bytes(size) {
    const start = this.move(size);
    return this.data.subarray(start, start + size);
  }

  digest() { return bytesToHex(this.bytes(32)); }
  u8() { return this.view.getUint8(this.move(1)); }
  u16() { return this.view.getUint16(this.move(2)); }
  u32() { return this.view.getUint32(this.move(4)); }
  i32() { return this.view.getInt32(this.move(4)); }
  f32() { return this.view.getFloat32(this.move(4)); }
  skipList(itemBytes) { this.move(itemBytes * this.u32()); }
  u64() { return this.view.getBigUint64(this.move(8)).toString(); }
  optionalI64() { return this.u8() ? this.view.getBigInt64(this.move(8)).toString() : null; }
  signature() { return bytesToHex(this.bytes(64)); }
  text() { return new TextDecoder().decode(this.bytes(this.u32())); }

  digests() {
    const digests = [];
    for (let left = this.u32(); left > 0; left--) digests.push(this.digest());
    return digests;
  }

  // Return `value` if all bytes are read.
  end(value) {
    if (this.offset !== this.data.length) throw new Error("there are extra bytes at the end");
    return value;
  }
}

export function readHeader(hex) {
  const reader = new Reader(hexToBytes(hex));
  const header = {
    chain: reader.digest(), height: reader.u64(), parent: reader.digest(), closing_position: reader.u64(),
    log_digest: reader.digest(), num_decisions: reader.u32(), decisions_root: reader.digest(),
    evidence_root: reader.digest(), state: reader.digest(), model: reader.digest(), closing: CLOSINGS[reader.u8()],
    step: reader.u32(), loss: reader.optionalI64(), metric: reader.optionalI64(),
    backstop: BACKSTOPS[reader.u8()], passes_root: reader.digest(), summary: has("Header.summary") ? reader.digest() : null,
    rule: reader.text() || "none", optimizer_steps: reader.u64(), moments: reader.digests(),
    residual: reader.u8() ? reader.digest() : null, model_step: reader.u8() ? reader.digest() : "none",
    rule_state: has("Header.rule_state") ? reader.digests() : [], unmasking: reader.u8() ? reader.digest() : null,
    validators: reader.digests(), configured_at: reader.u64(), next_validators: reader.u8() ? reader.digests() : null,
  };
  return header.next_validators === null ? reader.end(header) : header; // the next params follow; pages show none
}

export function readDecision(hex) {
  const reader = new Reader(hexToBytes(hex));
  const decision = {
    update: reader.digest(), trainer: reader.digest(), base_height: reader.u64(), k: reader.u16(), reason: reader.u8(),
    fault: reader.u8(), score: reader.i32(), staleness: reader.u32(), discount: reader.u32(), weight: reader.u32(),
    votes: reader.digest(), share: reader.u32(), treatment: TREATMENTS[reader.u8()], clip: reader.u32(),
  };
  const [reason, why] = reasons[decision.reason] ?? [];
  return reader.end({ ...decision, reason, explanation: why ?? BY_TREATMENT[TREATMENTS.indexOf(decision.treatment)] });
}

// Read what pages show of a scoring pass: for each validator, the losses of the parent and the model, and then the
// same two with common examples, if it states them.
export function readPass(hex) {
  const reader = new Reader(hexToBytes(hex)), backstop = BACKSTOPS[reader.u8()], rows = [];
  reader.skipList(4); // weights
  for (let left = reader.u32(); left > 0; left--) {
    const validator = reader.digest(), losses = [reader.f32(), reader.f32()];
    reader.skipList(4); // scores
    reader.skipList(4); // novelties
    reader.move(4 + 8); // the loss of a constant answer, and the metric
    for (let filled = has("Measurement.filled_losses") ? reader.u32() : 0; filled > 0; filled--) losses.push(reader.f32());
    rows.push({ backstop, validator, losses });
  }
  return reader.end(rows);
}

export function readVotes(hex) {
  const reader = new Reader(hexToBytes(hex)), votes = [];
  for (let left = reader.u32(); left > 0; left--) {
    votes.push({ validator: reader.digest(), score: reader.i32(), fault: reader.u8(), elapsed_ms: reader.u32() });
  }
  return reader.end(votes);
}

export function readSeal(hex) {
  const reader = new Reader(hexToBytes(hex));
  const seal = {
    chain: reader.digest(), validator: reader.digest(), height: reader.u64(), header: reader.digest(),
    signature: reader.signature(),
  };
  return reader.end(seal);
}

// Read the validators' keys from a genesis; the fields after them are not needed.
export function readValidators(data) {
  const reader = new Reader(data), validators = [];
  reader.u16();
  for (let texts = 3; texts > 0; texts--) reader.text();
  reader.digest();
  for (let tensors = reader.u32(); tensors > 0; tensors--) {
    reader.text();
    reader.move(4 * reader.u32());
    for (let texts = 3; texts > 0; texts--) reader.text(); // type, kind, digest
  }
  reader.move(12);
  for (let computed = has("ModelSpec.computed") ? reader.u32() : 0; computed > 0; computed--) {
    for (let texts = 2; texts > 0; texts--) reader.text(); // name, sketch
    reader.move(1);
  }
  reader.digest();
  for (let left = reader.u32(); left > 0; left--) validators.push(reader.digest());
  return validators;
}

export function tagged(kind, data) {
  const tag = new TextEncoder().encode(`flobc/1/${kind}`);
  return concatBytes(Uint8Array.of(tag.length), tag, data);
}

export const computeDigest = (kind, data) => bytesToHex(sha256(tagged(kind, typeof data === "string" ? hexToBytes(data) : data)));

const hashLeaf = (hex) => sha256(concatBytes(Uint8Array.of(0), hexToBytes(hex)));
const hashNode = (left, right) => sha256(concatBytes(Uint8Array.of(1), left, right));

export function computeRoot(leaves) {
  if (leaves.length === 0) return bytesToHex(sha256(new Uint8Array()));
  let level = leaves.map(hashLeaf);
  while (level.length > 1) {
    const above = [];
    for (let place = 0; place + 1 < level.length; place += 2) above.push(hashNode(level[place], level[place + 1]));
    if (level.length % 2) above.push(level[level.length - 1]);
    level = above;
  }
  return bytesToHex(level[0]);
}

export function isIncluded(leaf, index, size, path, root) {
  if (index >= size) return false;
  let node = index, last = size - 1, digest = hashLeaf(leaf);
  for (const sibling of path.map(hexToBytes)) {
    if (last === 0) return false;
    if (node & 1 || node === last) {
      digest = hashNode(sibling, digest);
      while (!(node & 1) && node) { node >>>= 1; last >>>= 1; }
    } else {
      digest = hashNode(digest, sibling);
    }
    node >>>= 1;
    last >>>= 1;
  }
  return last === 0 && bytesToHex(digest) === root;
}

export function computeLowerMedian(values) {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[Math.floor((sorted.length - 1) / 2)];
}
