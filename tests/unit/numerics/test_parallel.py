"""The calling thread and the pool share the items of a loop."""

import gc
import threading
import weakref
from collections.abc import Iterator
from contextlib import suppress

import numpy as np
import pytest

from flobc.numerics import thread_pool
from flobc.numerics.thread_pool import for_each

WAIT_S = 30


@pytest.fixture(autouse=True)
def two_threads(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    pool = thread_pool._Pool()
    pool.threads = 2
    monkeypatch.setattr(thread_pool, "_pool", pool)
    with thread_pool.spread():
        yield
    pool.executor().shutdown()


def test_items_run_at_the_same_time_and_results_keep_their_order() -> None:
    together = threading.Barrier(2, timeout=WAIT_S)

    def square(number: int) -> int:
        together.wait()
        return number * number

    assert for_each(range(6), square) == [0, 1, 4, 9, 16, 25]


def test_the_error_of_the_first_item_is_raised_even_if_a_later_item_fails_earlier() -> None:
    """AGG-10: all validators must find the same fault in a payload."""
    later_failed = threading.Event()

    def fail(number: int) -> None:
        if number == 0:
            assert later_failed.wait(WAIT_S)
        later_failed.set()
        raise IndexError(number)

    with pytest.raises(IndexError, match=r"^0$"):
        for_each(range(9), fail)


def test_loops_within_loops_end() -> None:
    assert for_each(range(5), lambda count: sum(for_each(range(count), abs))) == [0, 0, 1, 3, 6]


def test_a_busy_pool_does_not_make_the_caller_wait() -> None:
    ended = threading.Event()
    others = [thread_pool._pool.executor().submit(ended.wait, WAIT_S) for _ in range(2)]
    assert for_each(range(4), str) == ["0", "1", "2", "3"]
    assert not any(each.done() for each in others)
    ended.set()


@pytest.mark.parametrize("places", [[0, 1], [0, 99]], ids=["results", "an error"])
def test_arrays_are_freed_at_once_although_the_pool_is_busy(places: list[int]) -> None:
    """Commands run the garbage collector rarely, so a cycle would keep a model in memory for long."""
    ended = threading.Event()
    for _ in range(2):
        thread_pool._pool.executor().submit(ended.wait, WAIT_S)
    model = np.zeros((3, 3))
    reference = weakref.ref(model)
    gc.disable()
    try:
        with suppress(IndexError):
            for_each(places, model.__getitem__)
        del model
        assert reference() is None
    finally:
        gc.enable()
        ended.set()
