"""The pool of large buffers: what it reuses, what it must not, and its bound."""

import ctypes
import mmap
import pickle
import weakref
from concurrent.futures import ThreadPoolExecutor

import obstore
import pytest
from hypothesis import given
from hypothesis import strategies as st

from woodpecker.base.host import buffer_pool
from woodpecker.base.host.buffer_pool import BUFFERS, IDLE_ROUNDS, OVERWRITTEN, BufferPool

SIZE = 128 << 10


def filled(pool, size_bytes=SIZE, byte=b"a"):
    view = pool.take(size_bytes)
    view[:] = byte * size_bytes
    return view


def test_the_whole_suite_overwrites_buffers():
    assert BUFFERS.overwrites


@pytest.mark.parametrize("size_bytes", [0, 1, 4097, SIZE, (2 << 20) + 1])
def test_a_view_has_the_size_asked_for_and_begins_at_a_page(size_bytes):
    view = BufferPool().take(size_bytes)
    assert len(view) == size_bytes
    assert ctypes.addressof(ctypes.c_char.from_buffer(view.obj)) % mmap.PAGESIZE == 0


@pytest.mark.parametrize("overwrites", [False, True])
def test_a_dropped_buffer_is_reused(overwrites):
    pool = BufferPool(overwrites=overwrites)
    filled(pool)
    assert pool.take(SIZE - 1) == (OVERWRITTEN if overwrites else b"a") * (SIZE - 1)
    assert pool.new_bytes == SIZE


@pytest.mark.parametrize(
    "keep",
    [
        lambda view: view[5:9],
        lambda view: memoryview(view.toreadonly()),
        lambda view: view.cast("I"),
        pickle.PickleBuffer,
        obstore.Bytes,
        (ctypes.c_char * 4).from_buffer,
    ],
)
def test_any_view_keeps_a_buffer_from_reuse(keep):
    pool = BufferPool(overwrites=True)
    kept = keep(filled(pool))
    for _ in range(IDLE_ROUNDS + 2):
        filled(pool, byte=b"b")
        pool.tidy()
    assert set(bytes(kept)) == set(b"a")


def test_an_abandoned_buffer_never_returns():
    pool = BufferPool()
    view = filled(pool)
    buffer = weakref.ref(view.obj)
    for data in (view.toreadonly()[1:], view, b"other", memoryview(b"other")):
        pool.abandon(data)
    del view
    assert buffer() is None
    assert (pool.size_bytes, pool.spare_bytes) == (0, 0)


def test_idle_buffers_are_freed_while_busy_ones_stay():
    pool = BufferPool()
    views = [filled(pool) for _ in range(5)]
    buffers = [weakref.ref(view.obj) for view in views]
    views.clear()
    for _ in range(IDLE_ROUNDS + 1):
        filled(pool)
        pool.tidy()
    assert sum(one() is not None for one in buffers) == 1
    assert pool.new_bytes == 5 * SIZE
    for _ in range(IDLE_ROUNDS):
        pool.tidy()
    assert pool.size_bytes == 0
    assert not any(one() is not None for one in buffers)


def test_an_interpreter_without_the_proof_reuses_nothing(monkeypatch):
    monkeypatch.setattr(buffer_pool, "_has_views", lambda _: False)
    pool = BufferPool()
    first, _ = filled(pool), filled(pool, byte=b"b")
    assert first == b"a" * SIZE
    assert pool.size_bytes == 0


@given(st.lists(st.tuples(st.sampled_from("ttttddaric"), st.integers(0, 300_000)), max_size=30))
def test_owners_keep_their_bytes_and_the_pool_keeps_its_bound(steps):
    pool, held = BufferPool(1 << 20, overwrites=True), []
    for number, (step, size_bytes) in enumerate(steps):
        if step == "t":
            held.append((filled(pool, size_bytes, bytes([number])), number))
        elif step == "d" and held:
            del held[size_bytes % len(held)]
        elif step == "a" and held:
            pool.abandon(held[size_bytes % len(held)][0])
        elif step == "r":
            pool.resize(4 * size_bytes)
        else:
            pool.tidy()
        assert 0 <= pool.spare_bytes <= pool.size_bytes <= pool.limit_bytes
    assert all(bytes(view) == bytes([number]) * len(view) for view, number in held)
    held.clear()
    pool.tidy()
    assert pool.spare_bytes == pool.size_bytes


def test_threads_never_share_a_buffer():
    pool = BufferPool(4 * SIZE, overwrites=True)

    def work(number):
        byte = bytes([number])
        return all(bytes(filled(pool, byte=byte)) == byte * SIZE for _ in range(100))

    with ThreadPoolExecutor(6) as threads:
        assert all(threads.map(work, range(6)))
