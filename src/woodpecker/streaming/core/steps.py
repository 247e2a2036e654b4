"""Long computations are generators, so that a driver can serve requests between their steps."""

from collections.abc import Callable, Generator, Iterable
from itertools import islice

SLICES_A_STEP = 5_000  # or as many objects; this takes a few milliseconds

type Steps[T] = Generator[None, None, T]


def at_once[T](work: Generator[object, None, T]) -> T:
    """Run all steps without a pause, where they are few or no client waits."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            done: T = end.value
            return done


def in_chunks[T](items: Iterable[T], handle: Callable[[list[T]], object]) -> Steps[None]:
    """Pass the items to ``handle`` in chunks, and end a step after each full chunk."""
    rest = iter(items)
    while chunk := list(islice(rest, SLICES_A_STEP)):
        handle(chunk)
        if len(chunk) == SLICES_A_STEP:
            yield
