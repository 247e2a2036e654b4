"""Keeps the trouble of a copier's topics, and stores the reason for each stop in its topic.

There the reason outlives the copier, and other programs can show it. A copier removes it once it
has copied something in each partition that has more, and no mark for deleted keys is left.
"""

from collections.abc import Callable, KeysView, Mapping

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.core.mirror.health import STOPPED, stop_reason_of
from woodpecker.streaming.requests import ChangeChannel, Channel
from woodpecker.tools.mirror.core.trouble import Trouble, is_same_kind
from woodpecker.tools.mirror.link import AT_ONCE, TRANSIENT, Link


class Stops:
    """Knows which topics are paused or stopped, and tells the user when that changes."""

    def __init__(self, link: Link, warn: Callable[[str], None]) -> None:
        self._link = link
        self._warn = warn
        self._troubles: dict[str, Trouble] = {}
        # An empty reason removes the attribute.
        self._unsaved: dict[str, str] = {}

    @property
    def names(self) -> KeysView[str]:
        """The topics that have trouble."""
        return self._troubles.keys()

    @property
    def reasons(self) -> dict[str, str]:
        """The reason for each stopped topic."""
        return {name: trouble.reason for name, trouble in self._troubles.items() if trouble.reason}

    @property
    def is_settled(self) -> bool:
        """Whether every topic is known to be sound or stopped, and that is stored."""
        return not (self._unsaved or any(trouble.is_open for trouble in self._troubles.values()))

    def mentions(self, name: str, *phrases: str) -> bool:
        """Return whether one of a topic's problems had one of these phrases."""
        return name in self._troubles and self._troubles[name].mentions(*phrases)

    def is_paused(self, name: str) -> bool:
        """Return whether it is too early for another look at a topic."""
        now_ms = self._link.runtime.monotonic_ms()
        return name in self._troubles and now_ms < self._troubles[name].due_ms

    def look(self, name: str) -> None:
        """Record that a topic is being tried."""
        if name in self._troubles:
            self._troubles[name].look(self._link.runtime.monotonic_ms())

    def adopt(self, topic: Channel) -> None:
        """Take over a stop that another copier, or an earlier one, has stored."""
        reason = stop_reason_of(topic.attributes)
        if reason and topic.name not in self._troubles and topic.name not in self._unsaved:
            self._troubles[topic.name] = Trouble.stored(reason)
            self._warn(f"checking {topic.name} again, which has stopped: {reason}")

    def report(self, name: str, problem: str) -> None:
        """Pause a topic, or stop it if an earlier look has found the same problem."""
        trouble = self._troubles.setdefault(name, Trouble())
        before = trouble.reason
        trouble.find(problem, self._link.runtime.monotonic_ms())
        if not trouble.is_open:
            self._unsaved[name] = problem
            if not is_same_kind(before, problem):
                self._warn(f"stopped copying {name}: {problem}")

    def heal(self, name: str) -> None:
        """Record that a topic is being copied again."""
        if self._troubles.pop(name).reason:
            self._unsaved[name] = ""
            self._warn(f"resumed copying {name}")

    def forget(self, name: str) -> None:
        """Drop the trouble of a topic that was promoted or deleted."""
        self._troubles.pop(name, None)
        self._unsaved.pop(name, None)

    async def save(self, copies: Mapping[str, Channel]) -> None:
        """Store what has changed. Other topics than these ``copies`` of our source stay untouched."""

        async def save(name: str) -> None:
            if (reason := self._unsaved.get(name)) is None:
                return
            try:
                if name in copies and stop_reason_of(copies[name].attributes) != reason:
                    await self._link.mirrors.change(
                        ChangeChannel(name=name, attributes=((STOPPED, reason),))
                        if reason
                        else ChangeChannel(name=name, without=(STOPPED,))
                    )
            except WoodpeckerError as error:
                self._warn(f"could not store whether {name} has stopped: {error}")
                if isinstance(error, TRANSIENT):
                    return
            if self._unsaved.get(name) == reason:
                del self._unsaved[name]

        await in_pool(save, list(self._unsaved), AT_ONCE)
