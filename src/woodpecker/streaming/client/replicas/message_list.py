"""The list of messages that a replica gives to ``apply``."""

from collections.abc import Callable, Iterable, Sequence
from traceback import walk_tb
from typing import Any, Self

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.bookmarks import bookmark_of
from woodpecker.streaming.core.values import Boundary

MOST_NAMED = 5  # messages in an error


class MessageList(list[Message]):
    """The list of messages that a replica gives to ``apply``. A unit test can also create one."""

    __slots__ = ("_bookmark",)

    def __init__(self, messages: Iterable[Message] = (), bookmark: str | None = None) -> None:
        """Create a list for a test of your ``apply``.

        Args:
            messages: The messages in it.
            bookmark: By default, the bookmark is directly after the messages that have positions.
        """
        super().__init__(messages)
        self._bookmark: str | Callable[[], str] | None = bookmark

    @classmethod
    def ending_at(cls, messages: Iterable[Message], bookmark: Callable[[], str]) -> Self:
        """Internal: return a list whose bookmark is computed only if somebody asks for it."""
        made = cls(messages)
        made._bookmark = bookmark
        return made

    @property
    def bookmark(self) -> str:
        """The bookmark of your state once this whole list is applied.

        Store it in the same transaction as the changes, and pass it as ``resume`` after a restart.
        """
        if self._bookmark is None:
            return _after(self)
        if not isinstance(self._bookmark, str):
            self._bookmark = self._bookmark()
        return self._bookmark

    def __reduce__(self) -> tuple[Any, ...]:
        return MessageList, (list(self), None if self._bookmark is None else self.bookmark)


def describe_list(given: Sequence[Message], error: BaseException) -> str:
    """Name the messages of a list whose ``apply`` has raised, and those that it was looking at."""
    first, last = given[0].position, given[-1].position
    text = (
        f"a list of {len(given)} in partition {first.partition} at position {first.to_string()}, "
        f"which ends with the message at {last.to_string()}"
    )
    if len(given) <= MOST_NAMED:
        text += f": {', '.join(map(repr, given))}"
    own = {id(message) for message in given}
    held = {
        name: value
        for frame, _ in list(walk_tb(error.__traceback__))[1:]
        for name, value in frame.f_locals.items()
        if id(value) in own
    }
    for name, message in list(held.items())[:MOST_NAMED]:
        text += f". Its variable {name!r} held {message!r}, position {message.position.to_string()}"
    return text


def _after(messages: Iterable[Message]) -> str:
    ends: dict[int, Boundary] = {}
    for message in messages:
        try:
            end = message.position.after()
        except InvalidRequest:
            continue
        ends[end.partition or 0] = max(end, ends.get(end.partition or 0, end))
    return bookmark_of(ends.values() or [Boundary(0)])
