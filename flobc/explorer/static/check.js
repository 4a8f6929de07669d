// Verify in the browser what a page about a block or an update shows, and mark it as verified or BROKEN.

import {
  computeDigest, computeLowerMedian, computeRoot, describeOutcome, isClip, isIncluded, isLoss, isMillionths, isScored,
  isWeight, readDecision, readHeader, readPass, readSeal, readVotes, useOldLayouts,
} from "./chain.js";
import { checkCertificate, findValidators } from "./seals.js";

class Broken extends Error {}
class Unfetched extends Error {}

const RETRY_MS = 2000;

function require(holds, sentence) {
  if (!holds) throw new Broken(sentence);
}

function requireShown(attribute, values) {
  for (const element of document.querySelectorAll(`[data-${attribute}]`)) {
    const name = element.getAttribute(`data-${attribute}`);
    require(element.textContent.trim() === String(values[name]), `this page shows another ${name.replaceAll("_", " ")} than the signed block`);
  }
}

function requireMillionths(values) {
  for (const element of document.querySelectorAll("[data-millionths]")) {
    const value = values[element.dataset.millionths];
    const shown = element.textContent.trim();
    const same = value === null ? shown === "-" : isMillionths(shown, value);
    require(same, `this page shows another ${element.dataset.millionths} than the signed block`);
  }
}

// A masked update has no score. Its decision has a placeholder, which pages show as a dash.
const isScore = (shown, { score, fault }) => (shown === "-" ? score === 0 || fault !== 0 : isMillionths(shown, score));

function requireRows(decisions) {
  const rows = [...document.querySelectorAll("[data-row]")];
  require(rows.length === decisions.length, "this page shows another number of updates than the signed block");
  rows.forEach((row, place) => {
    const decision = decisions[place];
    const [update, , base, outcome, score, weight, staleness, explanation] = [...row.cells].map((cell) => cell.textContent.trim());
    const trainer = row.cells[1].querySelector("code").textContent; // its name is not in the block
    const same = decision.update.startsWith(update) && decision.trainer.startsWith(trainer) && base === decision.base_height
      && outcome === describeOutcome(decision) && isScore(score, decision) && isWeight(weight, decision.share)
      && staleness === String(decision.staleness) && explanation === decision.explanation;
    require(same, `this page shows update ${update} with other values than the signed block`);
  });
}

function requirePasses(passes) {
  const rows = [...document.querySelectorAll("[data-losses]")];
  const signed = passes.flatMap((found, place) => found.map((row) => ({ ...row, number: String(place + 1) })));
  require(rows.length === signed.length, "this page shows another number of losses than the signed block");
  rows.forEach((row, place) => {
    const [number, backstop, , ...losses] = [...row.cells].map((cell) => cell.textContent.trim());
    const validator = row.cells[2].querySelector("code").textContent;
    const found = signed[place];
    const same = number === found.number && backstop === found.backstop && found.validator.startsWith(validator)
      && losses.length === found.losses.length
      && found.losses.every((loss, index) => isLoss(losses[index], loss));
    require(same, `this page shows other losses in pass ${number} than the signed block`);
  });
}

// Check that a quorum of the validators in force signed the header, and that the footer names their chain.
async function requireSealed(header, digest, { seals, reconfigurations }, genesis) {
  require(document.querySelector("[data-chain]").textContent === header.chain, "the foot of this page names another chain than the header");
  const validators = await findValidators(genesis, header, reconfigurations);
  const { signed, quorum, total } = await checkCertificate(header, digest, seals, validators);
  return `${signed} of ${total} validators signed it (${quorum} must)`;
}

function requireSealsShown(seals) {
  const shown = Array.from(document.querySelectorAll("[data-seal]"), (row) => row.dataset.seal + row.querySelector("[data-signature]").textContent);
  const found = seals.map(readSeal).map((seal) => `${seal.validator}:${seal.header}:${seal.signature}`);
  require(shown.join() === found.join(), "this page shows other seals than the block has");
}

async function checkBlock(bytes, genesis) {
  const header = readHeader(bytes.header);
  const digest = computeDigest("Header", bytes.header);
  require(document.querySelector("[data-digest]").textContent === digest, `the header's bytes hash to ${digest}`);
  requireShown("field", header);
  requireMillionths(header);
  require(bytes.decisions.length === header.num_decisions, "the block has another number of decisions than its header says");
  require(computeRoot(bytes.decisions) === header.decisions_root, "the decisions do not match the header's Merkle root");
  requireRows(bytes.decisions.map(readDecision));
  require(computeRoot(bytes.passes) === header.passes_root, "the scoring passes do not match the header's Merkle root");
  requirePasses(bytes.passes.map(readPass));
  requireSealsShown(bytes.seals);
  const appointed = Array.from(document.querySelectorAll("[data-next-validator]"), (item) => item.dataset.nextValidator);
  require(appointed.join() === (header.next_validators ?? []).join(), "this page shows other new validators than the signed block");
  const sealed = await requireSealed(header, digest, bytes, genesis);
  require(bytes.next_parent === null || bytes.next_parent === digest, "the next block has another parent");
  return `the header's digest is ${digest.slice(0, 16)}, and ${sealed}; all ${bytes.decisions.length} decisions match its Merkle root`;
}

function checkVotes({ votes: hex, old }, decision, header) {
  require(computeDigest("CountedVotes", hex) === decision.votes, "the votes do not match the digest in the decision");
  const votes = readVotes(hex);
  const shown = Array.from(document.querySelectorAll("[data-vote]"), (row) => row.dataset.vote);
  require(votes.map((vote) => `${vote.validator}:${vote.score}`).join() === shown.join(), "this page shows other votes");
  if (old) return; // only its own release knows how these votes gave the score
  if (header.passes_root !== computeRoot([]) && header.unmasking === null && isScored(decision)) {
    // joint scoring takes the highest vote that more than a third of the validators reach (JOINT-10)
    const doubted = Math.floor(header.validators.length / 3);
    const ranked = votes.map((vote) => vote.score).sort((a, b) => b - a);
    require(ranked[doubted] === decision.score, "the score does not follow from the votes");
    return;
  }
  // if most votes report a fault, the score is the lowest possible one, whatever the other votes are
  const isFault = 2 * votes.filter((vote) => vote.fault).length > votes.length;
  const expected = isFault ? -1_000_000 : computeLowerMedian(votes.map((vote) => vote.score));
  require(expected === decision.score, "the score is not the median of the votes");
}

async function checkUpdate(bytes, genesis) {
  const header = readHeader(bytes.header), decision = readDecision(bytes.decision);
  requireShown("decision", decision);
  requireMillionths(decision);
  require(document.querySelector("[data-outcome]").textContent.trim() === describeOutcome(decision), "this page shows another outcome than the signed block");
  require(isWeight(document.querySelector("[data-weight]").textContent, decision.share), "this page shows another weight than the signed block");
  require(isClip(document.querySelector("[data-clip]").textContent, decision.clip), "this page shows another clipping than the signed block");
  require(document.querySelector("[data-height]").textContent === header.height, "the proof belongs to another block");
  require(bytes.size === header.num_decisions, "the proof belongs to another Merkle tree");
  require(isIncluded(bytes.decision, bytes.index, bytes.size, bytes.path, header.decisions_root), "the Merkle proof does not lead to the header's root");
  if (bytes.votes !== null) checkVotes(bytes, decision, header);
  const sealed = await requireSealed(header, computeDigest("Header", bytes.header), bytes, genesis);
  return `this is decision ${bytes.index + 1} of ${bytes.size} in block ${header.height}, and ${sealed}`;
}

function mark(kind, word, sentence) {
  const place = document.getElementById("checks");
  const strong = document.createElement("strong");
  strong.textContent = word;
  place.className = `checks ${kind}`;
  place.replaceChildren(strong, ` ${sentence}`);
}

async function get(address) {
  const answer = await fetch(address).catch(() => null);
  // With this header, the explorer says that its source has served invalid data. Any other failure says nothing about the block.
  if (answer?.headers.has("x-invalid-data")) throw new Broken("the source serves invalid data");
  if (!answer?.ok) throw new Unfetched();
  return answer;
}

async function check() {
  const { kind, bytes, defect } = document.getElementById("checks").dataset;
  try {
    const [bytesResponse, genesisResponse] = await Promise.all([get(bytes), get("/genesis")]);
    const genesis = new Uint8Array(await genesisResponse.arrayBuffer());
    const checkPage = kind === "block" ? checkBlock : checkUpdate;
    const encoded = await bytesResponse.json();
    if (encoded.old) useOldLayouts(encoded.old);
    const sentence = await checkPage(encoded, genesis);
    const scope = kind === "block" ? "It has not checked votes, updates' signatures or the model" : "It has not checked signatures of votes or of the update";
    if (defect === undefined) mark("good", "Verified in your browser:", `${sentence}. ${scope}; the verdict above covers these.`);
    else mark("", "Your browser checks less,", `and finds that ${sentence}. ${scope}.`);
  } catch (error) {
    if (!(error instanceof Unfetched)) return mark("bad", "BROKEN:", `${error.message}.`);
    mark("", "Not checked yet:", "the bytes cannot be fetched; trying again.");
    setTimeout(check, RETRY_MS);
  }
}

mark("", "Checking in your browser", "…");
check();
