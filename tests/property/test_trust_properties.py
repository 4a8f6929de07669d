import itertools

from hypothesis import given
from hypothesis import strategies as st

from flobc.protocol.context import Update
from flobc.protocol.trust import INITIAL_TRUST, TRUST_ONE, TrustParams, compute_shares
from flobc.protocol.trust_policies import admit, admit_genesis, credit, effective_trust

TRAINERS = tuple(bytes([i]) * 32 for i in range(8))

penalty_params = st.builds(
    TrustParams,
    cap=st.integers(INITIAL_TRUST, 5 * INITIAL_TRUST),
    probation_rounds=st.integers(0, 4),
    probation_share_ppm=st.integers(1, 999_999),
)
share_params = st.sampled_from([TrustParams(policy="none"), TrustParams(policy="flobc")])


@st.composite
def results_of(draw, trainers, height):
    fault = draw(st.booleans())
    accepted = not fault and draw(st.booleans())
    staleness = draw(st.integers(0, min(height, 6)))
    score = -1_000_000 if fault else draw(st.integers(-1_000_000, 1_000_000))
    return Update(
        trainer=draw(st.sampled_from(trainers)),
        base_height=height - staleness,
        score_ppm=score,
        discount=65536 // (1 + staleness),
        fault=fault,
        accepted=accepted,
        used=accepted and draw(st.booleans()),
        evidence_ppm=3 * score,
    )


@st.composite
def histories(draw, params):
    """Parameters and the states of a chain with some genesis members, joins and rounds."""
    chosen = draw(params)
    members = draw(st.integers(1, 4))
    state = admit_genesis(chosen, TRAINERS[:members])
    states = [state]
    for height in range(draw(st.integers(0, 8))):
        if len(state.entries) < len(TRAINERS) and draw(st.booleans()):
            state = admit(chosen, state, TRAINERS[len(state.entries)], height)
            states.append(state)
        results = draw(st.lists(results_of(tuple(state.entries), height), max_size=10))
        state = credit(chosen, state, results, height)
        states.append(state)
    return chosen, states


@given(histories(share_params))
def test_shares_always_sum_to_exactly_one(history):
    """TRUST-4, TRUST-5, TRUST-6, TRUST-8."""
    for state in history[1]:
        trust = [entry.trust for entry in state.entries.values()]
        assert sum(trust) == TRUST_ONE
        assert min(trust) >= 0


@given(histories(penalty_params))
def test_penalty_stays_within_the_cap(history):
    """TRUST-20: and the entries stay in order of keys."""
    params, states = history
    for state in states:
        assert all(-params.cap <= entry.trust <= params.cap for entry in state.entries.values())
        assert list(state.entries) == sorted(state.entries)


@given(histories(penalty_params))
def test_penalty_joining_changes_no_other_trust(history):
    """TRUST-11."""
    params, states = history
    newcomer = b"\xff" * 32
    state = admit(params, states[-1], newcomer, 99)
    entries = dict(state.entries)
    assert entries.pop(newcomer).trust == INITIAL_TRUST // 2
    assert entries == states[-1].entries


@given(st.data())
def test_penalty_results_count_in_any_order(data):
    """TRUST-12."""
    params, states = data.draw(histories(penalty_params))
    results = data.draw(st.lists(results_of(tuple(states[-1].entries), 9), max_size=12))
    shuffled = data.draw(st.permutations(results))
    assert credit(params, states[-1], results, 9) == credit(params, states[-1], shuffled, 9)


@given(st.data())
def test_crediting_leaves_the_given_state_alone(data):
    params, states = data.draw(histories(st.one_of(penalty_params, share_params)))
    before = dict(states[-1].entries)
    credit(params, states[-1], data.draw(st.lists(results_of(tuple(before), 9))), 9)
    assert states[-1].entries == before


@given(st.data())
def test_penalty_changes_nothing_without_a_counted_result(data):
    """TRUST-20, TRUST-21: lateness and silence neither cost nor bring anything."""
    params, states = data.draw(histories(penalty_params))
    results = data.draw(st.lists(results_of(tuple(states[-1].entries), 9)))
    after = credit(params, states[-1], results, 9)
    took_part = {result.trainer for result in results if result.fault or result.used or not result.accepted}
    for trainer, entry in states[-1].entries.items():
        if trainer not in took_part:
            assert after.entries[trainer] == entry


@given(st.data())
def test_penalty_probation_share_holds(data):
    """TRUST-19: exact in integers, and established trust is not scaled."""
    params, states = data.draw(histories(penalty_params))
    entries = states[-1].entries
    trainers = data.draw(st.lists(st.sampled_from(list(entries)), min_size=1, unique=True))
    trust = effective_trust(params, states[-1], trainers)
    assert list(trust) == sorted(trainers)
    established = [trainer for trainer in trust if not entries[trainer].probation]
    unscaled = {trainer: max(0, min(entries[trainer].trust, INITIAL_TRUST)) for trainer in trust}
    assert all(trust[trainer] == unscaled[trainer] for trainer in established)
    if any(trust[trainer] for trainer in established):
        probation = sum(trust.values()) - sum(trust[trainer] for trainer in established)
        assert probation * 1_000_000 <= params.probation_share_ppm * sum(trust.values())
    else:
        assert trust == unscaled


@given(
    st.dictionaries(st.binary(max_size=3), st.integers(0, 2**40), min_size=1).filter(lambda parts: any(parts.values())),
    st.integers(0, 2**40),
)
def test_largest_remainder(parts, whole):
    """TRUST-6: exact sum, every share within one unit of the true one, a larger part never gets less."""
    shares = compute_shares(parts, whole)
    total = sum(parts.values())
    assert sum(shares.values()) == whole
    assert all(0 <= shares[key] - parts[key] * whole // total <= 1 for key in parts)
    ordered = sorted(parts, key=lambda key: parts[key])
    assert all(shares[low] <= shares[high] for low, high in itertools.pairwise(ordered) if parts[low] < parts[high])
