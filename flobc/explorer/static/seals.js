// Check that a quorum of validators sealed a header (CHAIN-5, CHAIN-6). The genesis names the first validators, and
// its digest is the chain's id (CHAIN-1). Certified headers name the later ones (CHAIN-17).

import { computeDigest, readHeader, readSeal, readValidators, tagged } from "./chain.js";
import { isValidKey, verify } from "./signatures.js";
import { hexToBytes } from "./vendor/noble-hashes/utils.js";

const SIGNATURE_BYTES = 64;
const BUSY_MS = 12;  // checking pauses after this time, so that the page still responds with a hundred signatures

const yieldToBrowser = () => new Promise((resolve) => setTimeout(resolve));

// Return a chain's validators from its encoded genesis. Throws if the genesis belongs to another chain.
export function readMembers(genesis, chain) {
  const found = computeDigest("Genesis", genesis);
  if (found !== chain) throw new Error(`the genesis hashes to ${found}, not to the chain's id`);
  return readValidators(genesis);
}

// Return the validators that certify a header, after checking each reconfiguration before it. Throws if one is false.
export async function findValidators(genesis, header, reconfigurations) {
  let validators = readMembers(genesis, header.chain), configuredAt = "0";
  const requireInForce = (found) => {
    const isSame = found.chain === header.chain && found.configured_at === configuredAt && found.validators.join() === validators.join();
    if (!isSame || BigInt(found.height) <= BigInt(configuredAt)) throw new Error(`block ${found.height} does not name the validators in force`);
  };
  for (const item of reconfigurations) {
    const change = readHeader(item.header);
    requireInForce(change);
    if (change.next_validators === null) throw new Error(`block ${change.height} appoints no validators`);
    await checkCertificate(change, computeDigest("Header", item.header), item.seals, validators);
    validators = change.next_validators;
    configuredAt = change.height;
  }
  requireInForce(header);
  return validators;
}

// Throw unless a quorum of validators signed this header. Resolve to the numbers of signatures, quorum and validators.
export async function checkCertificate(header, digest, seals, validators) {
  const quorum = Math.floor((2 * validators.length) / 3) + 1;
  const read = seals.map(readSeal), signers = read.map((seal) => seal.validator);
  if (read.some((seal) => seal.header !== digest)) throw new Error("the seals belong to another header");
  if (signers.some((signer, place) => place > 0 && signers[place - 1] >= signer)) throw new Error("the seals are out of order, or a validator has two");
  if (read.length < quorum) throw new Error(`there are only ${read.length} seals, but ${quorum} are required`);
  let start = performance.now();
  for (const [place, seal] of read.entries()) {
    const name = seal.validator.slice(0, 12), key = hexToBytes(seal.validator);
    if (!validators.includes(seal.validator)) throw new Error(`${name} is not a validator of this chain`);
    if (seal.chain !== header.chain || seal.height !== header.height) throw new Error(`the seal of ${name} is for another block`);
    const message = tagged("Seal", hexToBytes(seals[place]).subarray(0, -SIGNATURE_BYTES));
    if (!isValidKey(key)) throw new Error(`the key of ${name} is not a valid key`);
    if (!(await verify(key, message, hexToBytes(seal.signature)))) throw new Error(`the seal of ${name} is forged: its signature is invalid`);
    if (performance.now() - start > BUSY_MS) {
      await yieldToBrowser();
      start = performance.now();
    }
  }
  return { signed: read.length, quorum, total: validators.length };
}
