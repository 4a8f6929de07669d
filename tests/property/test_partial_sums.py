"""Workers that add their own updates get the bytes of one sum (AGG-20)."""

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from flobc.numerics.aggregation.weighted_mean import compute_partial_sum, compute_peaks, mean_of_rows, mean_of_sums
from flobc.numerics.flat_vectors import Layout, tabulate

LAYOUT = Layout(1_100, 1_150, 1_200)
TERMS = st.tuples(st.integers(0, 2), st.integers(-36, 36), st.integers(0, 2**17), st.sampled_from([0, 777, 2**16]))


@given(st.lists(TERMS, min_size=1, max_size=8), st.integers(0, 2**32))
def test_any_division_of_the_updates_gives_the_same_model(terms, seed):
    random = np.random.default_rng(seed)
    workers, exponents, weights, discounts = map(np.array, zip(*terms, strict=True))
    updates = (random.normal(size=(len(terms), LAYOUT.size)) * 10.0 ** exponents[:, None]).astype(np.float32)
    model = np.abs(updates[0])

    def select(own):
        return tabulate(updates[own], weights[own].tolist(), discounts[own].tolist(), LAYOUT)

    parts = [select(workers == worker) for worker in np.unique(workers)]
    peaks = list(map(compute_peaks, parts))
    total = mean_of_sums(model, (peaks, [compute_partial_sum(part, peaks) for part in parts]), LAYOUT)
    assert total.tobytes() == mean_of_rows(model, select(workers >= 0)).tobytes()
