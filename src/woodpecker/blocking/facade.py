"""Parts of the blocking API: methods and handles that wait for another thread's loop."""

import functools
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Protocol, Self

from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.senders import closing_after


class Facade[A](Protocol):
    """What ``mirror`` needs from a wrapper: the asynchronous object and the portal to its loop."""

    @property
    def _inner(self) -> A: ...

    @property
    def _portal(self) -> Portal: ...


def mirror[A, **P, T](
    method: Callable[Concatenate[A, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Facade[A], P], T]:
    """Return the blocking form of an asynchronous method whose result needs no wrapping."""

    def call(self: Facade[A], /, *args: P.args, **kwargs: P.kwargs) -> T:
        # Look the method up by name, because a subclass may override it.
        bound: Callable[P, Coroutine[Any, Any, T]] = getattr(self._inner, method.__name__)
        return self._portal.call(bound(*args, **kwargs))

    functools.update_wrapper(call, method)
    return call


class Shown:
    """Gives a wrapper the ``repr`` of the object it wraps, for notebooks and debuggers."""

    def __repr__(self) -> str:
        # Each subclass declares ``_inner`` with its own type, so it is looked up by name.
        return repr(vars(self)["_inner"])


class Handle:
    """A handle that is closed at the end of a ``with`` block."""

    def close(self) -> None:
        """Release the handle's resources. Every subclass implements this."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        with closing_after(exc[1]):
            self.close()
