"""Vote batches: how update headers, votes and reports enter the state (ROUND-1..ROUND-9).

Theory of operation: a validator's batch contains votes, a report on the current model, and perhaps a list of
update headers. Each new header becomes a pending update. Each vote is added to the pending update that it judges.

Each item is checked by itself. An item that no longer applies is skipped, and the rest of the batch still counts,
because an honest sender can be too late. No record can change what an earlier record said. If several headers have the
same identity, only the first one counts. A validator's first vote on an update and its first report count, and later
ones are skipped. The checks use only the log and the signed bytes, so every node gets the same result without the
payloads.
"""

from dataclasses import replace

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import CountedVote
from flobc.protocol.consensus.ballots import MAX_BALLOTS, MAX_LIST_LENGTH, compute_list_digest, unpack_votes
from flobc.protocol.consensus.state import (
    MAX_UPDATES,
    ChainState,
    CoreState,
    KnownHeader,
    PendingUpdate,
    build_identity_key,
    is_in_window,
)
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import is_in_sample
from flobc.protocol.encoding import replace_fields
from flobc.protocol.genesis import SCORE_ONE, Genesis
from flobc.protocol.messages import (
    BaseReport,
    Fault,
    UpdateHeader,
    Verdict,
    VoteBatch,
    compute_update_id,
    verify_header,
)
from flobc.protocol.params import MAX_MASKING_VALIDATORS, ChainParams
from flobc.protocol.sync_schemes import is_k_allowed
from flobc.protocol.update_protection import get_protection

MAX_CHUNK_EXTRA_BYTES = 8
"""What a chunk can need beyond the bytes of its coordinates, because its last block is short."""


def count_payload_chunks(genesis: Genesis) -> int:
    """Return how many chunks the payload of each update has (ROUND-2, PRIV-1, MASK-7)."""
    box_chunks = 1 if get_protection(genesis.params).max_box_bytes else 0
    return genesis.model.num_chunks + box_chunks


def count_payload_bytes(genesis: Genesis) -> int:
    """Return the size of the largest possible payload (ROUND-2, PRIV-1)."""
    trained = genesis.model.count("train")
    untrained_bytes = 4 * (genesis.model.size - trained)  # at most a float32 each
    numbers_bytes = count_trained_bytes(genesis.params, trained) + untrained_bytes
    box_bytes = get_protection(genesis.params).max_box_bytes
    return numbers_bytes + MAX_CHUNK_EXTRA_BYTES * genesis.model.num_chunks + box_bytes


def count_trained_bytes(params: ChainParams, trained: int) -> int:
    """Return an upper bound for the size of this many trained coordinates in whole blocks (ROUND-2)."""
    if params.codec == "sparse":
        return 2 * trained >> params.density_shift
    # With signs, up to a sixteenth of the coordinates take two bytes (AGG-35).
    return trained // 2 if params.codec == "sign" else 4 * trained


def is_well_formed(state: ChainState, header: UpdateHeader) -> bool:
    """Return whether chain, k, form and signature of a header are valid (ROUND-1..ROUND-3).

    Only a reconfiguration can change the result.
    """
    return _has_valid_form(state, header) and verify_header(header)


def _has_valid_form(state: ChainState, header: UpdateHeader) -> bool:
    params = state.params
    return (
        header.chain == state.chain
        and is_k_allowed(params.sync, header.k)
        and (header.codec, header.num_chunks) == (params.codec, count_payload_chunks(state.genesis))
        and header.size_bytes <= count_payload_bytes(state.genesis)
        and header.num_examples >= 1
        and _has_masked_form(state, header)
    )


def _has_masked_form(state: ChainState, header: UpdateHeader) -> bool:
    """Return whether a header is that of a masked update exactly if the chain has secure aggregation (MASK-7)."""
    cohort = state.core.cohort
    fields = header.masking
    if cohort is None or fields is None:
        return cohort is None and fields is None

    has_peaks = len(fields.peaks) == len(cohort.exponents) + 1  # one for each range, and a check value
    return has_peaks and len(fields.share_digests) <= MAX_MASKING_VALIDATORS and not header.norm


def is_base_open(state: ChainState, trainer: bytes, base_height: int) -> bool:
    """Return whether the trainer is admitted and drawn, and may still publish updates from this base (ROUND-3)."""
    entry = state.core.trainers.get(trainer)
    # A second update from a used base contains the change of the first again, which would then count twice.
    if entry is None or base_height <= entry.last_used_base or not is_in_window(state, base_height):
        return False

    if state.core.cohort is not None:
        return trainer in state.core.cohort.trainers
    return is_in_sample(state.core.samples, trainer, base_height)


def _add_headers(state: ChainState, headers: tuple[UpdateHeader, ...], votes: dict[bytes, CountedVote]) -> CoreState:
    """Return the core state with a pending update for each new header on which the batch also votes (ROUND-5)."""
    core = state.core
    if not headers:
        return core

    pending = dict(core.pending)
    known_headers = dict(core.known)
    trainers = dict(core.trainers)
    update_list = compute_list_digest(headers)

    for place, header in enumerate(headers):
        update_id = compute_update_id(header)
        identity = build_identity_key(header)
        is_open = identity not in known_headers and is_base_open(state, header.trainer, header.base_height)
        if not is_open or update_id not in votes or not _has_valid_form(state, header):
            continue  # skip only this header: it came too late, and its sender may be honest (ROUND-4)
        if not verify_header(header):  # no honest validator lists it, so the other headers are not worth a check
            raise RemoteProtocolError("ROUND-28", expected="headers that their trainers signed", actual="a forged one")

        pending[update_id] = PendingUpdate(header, core.position, place, votes={}, update_list=update_list)
        known_headers[identity] = KnownHeader(update_id, header.trainer, header.base_height, core.position)
        trainers[header.trainer] = _count_update(trainers[header.trainer], header)

    return replace(core, pending=pending, known=known_headers, trainers=trainers)


def _count_update(entry: TrainerEntry, header: UpdateHeader) -> TrainerEntry:
    """Return a trainer's entry after the log has listed one more of its updates."""
    # The log lacks updates that came too late. So the trainer's own count is used, unless it is too low (PRIV-16).
    updates = min(max(entry.updates + 1, header.updates), MAX_UPDATES)
    # A Presence from before this update's base is outdated (SYNC-22).
    presence_height = max(entry.presence_height, header.base_height)
    return replace_fields(entry, updates=updates, presence_height=presence_height)


def is_vote_well_formed(state: ChainState, vote: Verdict) -> bool:
    """Return whether a vote is a rounded score within the range, or a fault with the lowest score (ROUND-6)."""
    if vote.fault is not Fault.NONE:
        return vote.score == -SCORE_ONE

    params = state.params.scoring
    return abs(vote.score) <= params.max_score and vote.score % params.score_step == 0


def _read_votes(state: ChainState, batch: VoteBatch) -> dict[bytes, CountedVote]:
    """Return the first well-formed vote of a batch on each update, by the update's id."""
    # All updates with one verdict share one vote object, so that closing the round can hash their votes once.
    votes_by_verdict = {}
    for ballot in batch.ballots:
        for verdict in ballot.verdicts:
            if is_vote_well_formed(state, verdict):
                votes_by_verdict[id(verdict)] = CountedVote(
                    batch.validator, verdict.score, verdict.fault, verdict.elapsed_ms
                )

    votes: dict[bytes, CountedVote] = {}
    for update_id, verdict in unpack_votes(state.core.pending, batch):
        vote = votes_by_verdict.get(id(verdict))
        if vote is not None:
            votes.setdefault(update_id, vote)
    return votes


def _add_votes(core: CoreState, votes: dict[bytes, CountedVote]) -> CoreState:
    """Add each vote that is its validator's first on a pending update. Without any, return ``core`` itself."""
    changed_updates = {}
    for update_id, vote in votes.items():
        update_entry = core.pending.get(update_id)
        if update_entry is not None and vote.validator not in update_entry.votes:
            with_vote = update_entry.votes | {vote.validator: vote}
            changed_updates[update_id] = PendingUpdate(
                update_entry.header, update_entry.position, update_entry.place, with_vote, update_entry.update_list
            )

    return replace(core, pending=core.pending | changed_updates) if changed_updates else core


def add_report(core: CoreState, validator: bytes, report: BaseReport | None) -> CoreState:
    """Add a validator's first report on the model from which the round starts. Otherwise return ``core`` itself."""
    if report is None or report.height != core.height or validator in core.reports:
        return core
    return replace(core, reports={**core.reports, validator: report})


def apply_vote_batch(state: ChainState, batch: VoteBatch) -> ChainState:
    """Add the headers, votes and report of a batch. Items that do not apply are skipped (ROUND-4).

    Raises:
        RemoteProtocolError: The batch is too large, its sender is muted, it lists a forged header, or nothing in it
            applies.
    """
    if batch.validator in state.core.muted:
        raise RemoteProtocolError(
            "CHAIN-12", expected="a validator that did not equivocate", actual=batch.validator.hex()[:12]
        )
    if len(batch.headers) > MAX_LIST_LENGTH:
        raise RemoteProtocolError(
            "ROUND-5", expected=f"at most {MAX_LIST_LENGTH} headers", actual=str(len(batch.headers))
        )
    if len(batch.ballots) > MAX_BALLOTS + 1 or any(len(item.verdicts) > MAX_LIST_LENGTH for item in batch.ballots):
        expected = f"at most {MAX_BALLOTS + 1} ballots, each with at most {MAX_LIST_LENGTH} verdicts"
        raise RemoteProtocolError("ROUND-28", expected, actual="more")

    votes = _read_votes(state, batch)
    with_headers = _add_headers(state, batch.headers, votes)
    with_votes = _add_votes(with_headers, votes)
    core = add_report(with_votes, batch.validator, batch.report)

    # Both steps return their argument if they add nothing. A new header always comes with a vote, so it is covered.
    if core is with_headers:
        raise RemoteProtocolError("ROUND-5", expected="a vote or report that still applies", actual="none")
    return replace(state, core=core)
