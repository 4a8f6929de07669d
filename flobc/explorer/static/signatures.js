// Ed25519 signatures, verified as strictly as validators verify them (WIRE-9): S is reduced, R is of no small order and
// compared byte by byte, and keys are canonical points of the subgroup of prime order (WIRE-13).
//
// noble's own verify() multiplies by the cofactor, and so accepts signatures that validators reject. The equation is
// therefore written out here with its points.

import { Point, etc } from "./vendor/noble-ed25519/index.js";
import { sha512 } from "./vendor/noble-hashes/sha2.js";
import { bytesToHex, concatBytes } from "./vendor/noble-hashes/utils.js";

const ORDER = Point.CURVE().n;
const toNumber = (bytes) => BigInt(`0x${bytesToHex(Uint8Array.from(bytes).reverse())}`);

// Return the point that 32 bytes encode, or null if there is no such point or its order is small.
function readPoint(bytes) {
  try {
    const point = Point.fromBytes(bytes);
    return point.isSmallOrder() ? null : point;
  } catch {
    return null;
  }
}

export const isValidKey = (key) => readPoint(key)?.isTorsionFree() ?? false;

const isStrict = (signature) =>
  signature.length === 64 && toNumber(signature.subarray(32)) < ORDER && readPoint(signature.subarray(0, 32)) !== null;

// Return whether a valid key signed the message, computed without the browser's own Ed25519.
export function verifyHere(key, message, signature) {
  if (!isStrict(signature)) return false;
  const r = signature.subarray(0, 32), s = toNumber(signature.subarray(32));
  const challenge = etc.mod(toNumber(sha512(concatBytes(r, key, message))), ORDER);
  const expected = Point.BASE.multiply(s, false).subtract(Point.fromBytes(key).multiply(challenge, false));
  return expected.toHex() === bytesToHex(r);
}

let isOffered = globalThis.crypto?.subtle !== undefined;

// Return whether a valid key signed the message. This uses the browser's own Ed25519 if there is one and the page came
// over TLS.
export async function verify(key, message, signature) {
  if (!isOffered) return verifyHere(key, message, signature);
  try {
    const found = await crypto.subtle.importKey("raw", key, { name: "Ed25519" }, false, ["verify"]);
    return isStrict(signature) && (await crypto.subtle.verify({ name: "Ed25519" }, found, signature, message));
  } catch {
    isOffered = false;
    return verifyHere(key, message, signature);
  }
}
