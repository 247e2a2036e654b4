"""Lets a server reuse the memory of large buffers.

By default, glibc gives such memory back to the kernel almost at once. The next buffer then takes a
page fault for every 4 kB, which costs several times as much as filling it.
"""

import sys
from collections.abc import Callable, Mapping
from functools import cache, partial

M_TRIM_THRESHOLD, M_MMAP_THRESHOLD, M_ARENA_MAX = -1, -3, -8  # malloc.h
LEAST_AVAILABLE_BYTES = 2 << 30
KEPT_SHARE, KEPT_MOST_BYTES = 1 / 32, 256 << 20
TIGHT_BYTES, TIGHT_KEPT_BYTES, RETURNED_FROM_BYTES = 1 << 30, 4 << 20, 512 << 10
LARGEST_REUSED_BYTES = 32 << 20  # glibc accepts no more


def malloc_options(available_bytes: int, env: Mapping[str, str]) -> dict[int, int]:
    """Return the options to set. There are none if the user has chosen some."""
    is_chosen = "glibc.malloc." in env.get("GLIBC_TUNABLES", "") or any(
        name.startswith("MALLOC_") for name in env
    )
    if is_chosen:
        return {}
    # Otherwise each thread would keep free memory of its own.
    one_arena = {M_ARENA_MAX: 1}
    if available_bytes < TIGHT_BYTES:
        # glibc would raise this threshold by itself, and the holes in its heap reach 130 MiB.
        return {
            M_MMAP_THRESHOLD: RETURNED_FROM_BYTES,
            M_TRIM_THRESHOLD: TIGHT_KEPT_BYTES,
            **one_arena,
        }
    if available_bytes < LEAST_AVAILABLE_BYTES:
        return one_arena
    return {
        M_MMAP_THRESHOLD: LARGEST_REUSED_BYTES,
        M_TRIM_THRESHOLD: min(KEPT_MOST_BYTES, int(available_bytes * KEPT_SHARE)),
        **one_arena,
    }


@cache
def keep_large_buffers() -> None:
    """Get some of that effect in a user's process, whose options are not ours to set.

    glibc keeps free memory up to twice the largest block that was freed. This one is never touched.
    A second one would come from the heap and be zeroed, so only the first call does anything.
    """
    bytes(LARGEST_REUSED_BYTES - (2 << 20))


def heap_trimmer(available_bytes: int) -> Callable[[], object]:
    """Return a function that gives the holes in glibc's heap to the kernel, if memory is tight."""
    if sys.platform == "linux" and available_bytes < TIGHT_BYTES:
        import ctypes  # noqa: PLC0415  other commands should not spend time on loading it

        if (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
            return partial(trim, ctypes.c_size_t(TIGHT_KEPT_BYTES))
    return int


def keep_freed_memory(available_bytes: int, env: Mapping[str, str]) -> None:
    """Set those options for the whole process, if it uses glibc. Call this before threads start."""
    if sys.platform == "linux":
        import ctypes  # noqa: PLC0415  other commands should not spend time on loading it

        if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
            for option, value in malloc_options(available_bytes, env).items():
                if not mallopt(option, value):
                    break
