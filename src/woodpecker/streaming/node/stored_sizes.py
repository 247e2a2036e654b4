"""Counts the bytes that one log keeps under each storage quota, and visits only what may change."""

from collections import Counter
from collections.abc import Callable

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.streaming.core.archive.expiry import limits_of, stored_bytes
from woodpecker.streaming.core.archive.kept import size_of
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.values import Position

CHANNELS_A_TURN = 500

# Given a vcid and its name, returns the quotas that count it, and whether that answer is final.
QuotasOf = Callable[[int, str], tuple[tuple[str, ...], bool]]


class StoredSizes:
    """The sizes of one leader's channels. Close it if the leader continues without it."""

    def __init__(self, fold: Fold, runtime: Runtime) -> None:
        self.fold = fold
        self._runtime = runtime
        self._agenda = fold.changes.follow(())
        self._rules: object = None
        self._counted: dict[int, tuple[int, tuple[str, ...]]] = {}
        self._totals = Counter[str]()

    async def count(
        self, rules: object, quotas_of: QuotasOf, *, earliest: int, clock_us: int,
        subscribed: Callable[[int], Position | None],
    ) -> Counter[str]:  # fmt: skip
        """Return the bytes by quota. Other ``rules`` than the last make it visit every channel."""
        fold, agenda = self.fold, self._agenda
        if rules is not self._rules:
            self._rules = rules
            agenda.add(*fold.vchannels)
        agenda.add(*fold.written)
        for number, vcid in enumerate(agenda.due(clock_us), 1):
            size_bytes, quotas = self._counted.pop(vcid, (0, ()))
            self._add(quotas, -size_bytes)
            if (channel := fold.vchannels.get(vcid)) is not None:
                quotas, is_final = quotas_of(vcid, channel.name)
                if not is_final:
                    agenda.add(vcid)
                if quotas:
                    size_bytes = stored_bytes(
                        fold, vcid, earliest=earliest, now_us=clock_us, subscribed=subscribed(vcid)
                    )
                    self._counted[vcid] = size_bytes, quotas
                    self._add(quotas, size_bytes)
                    self._plan_visit(vcid)
            if number % CHANNELS_A_TURN == 0:
                await self._runtime.sleep_ms(0)
        self._totals = +self._totals
        return self._totals.copy()

    def close(self) -> None:
        """Stop following the fold."""
        self.fold.changes.leave(self._agenda)

    def _add(self, quotas: tuple[str, ...], size_bytes: int) -> None:
        for names in quotas:
            self._totals[names] += size_bytes

    def _plan_visit(self, vcid: int) -> None:
        """Come back when a channel's size can change without a record."""
        fold, (age_s, _) = self.fold, limits_of(self.fold, vcid)
        if size_of(fold.kept.get(vcid, ())):
            self._agenda.add(vcid)
        elif age_s is not None and (slices := fold.archives.of(vcid).slices):
            # From then on the size also depends on the channel's holders, until the slice is gone.
            self._agenda.add_at(vcid, slices[0].last_tick + age_s * 1_000_000)
