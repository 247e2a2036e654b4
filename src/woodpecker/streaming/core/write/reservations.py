"""Gives a caller of ``transact`` that keeps losing the time to decide and write.

[C1264] With a conflict, such a caller gets a *reservation* of its keys. Until it has written, or for
at most ``MOST_MS``, the batches that would change them wait if they began later than its call. So the
oldest call is delayed by nobody. No batch waits longer than ``MOST_MS`` in all.

A reservation decides no verdict, so nothing is wrong if it is refused, or lost with its leader.
"""

from collections.abc import Collection, Sequence

from msgspec import Struct

MOST_MS = 2_000
MOST_RESERVATIONS = 256  # of one leader
MOST_KEYS = 100  # a reservation of more covers its whole partition
LEAST_RETRY_MS, MOST_RETRY_MS, RETRY_SHARE = 2.0, 100.0, 0.25


class Reservation(Struct, frozen=True, kw_only=True):
    """Keeps keys free for one producer.

    Attributes:
        hashes: those of the keys, or none for all keys.
        began_ms: when its call began, which gives its rank.
    """

    hashes: frozenset[int]
    began_ms: float
    granted_ms: float
    until_ms: float

    def covers(self, hashes: Collection[int]) -> bool:
        """Return whether it has one of these keys. None at all stand for every key."""
        return not (hashes and self.hashes and self.hashes.isdisjoint(hashes))


def hashes_of(keys: Sequence[bytes]) -> list[int]:
    """Return the hashes of keys, or none if one is missing, which counts for every key [C1232]."""
    return [*map(hash, keys)] if all(keys) else []


class Reservations:
    """The reservations of one leader. A producer has at most one in each partition.

    Attributes:
        by_vcid: those of each partition that has any, by producer. Some may have ended.
    """

    def __init__(self) -> None:
        self.by_vcid: dict[int, dict[str, Reservation]] = {}

    def delay_ms(
        self, vcid: int, producer: str, hashes: Collection[int], *, began_ms: float, since_ms: float,
        now_ms: float,
    ) -> float:  # fmt: skip
        """Return how long a batch with these keys waits before it asks again, or 0 if it may pass.

        Args:
            began_ms: when its oldest call began.
            since_ms: when it first asked.
        """
        self._drop_ended(vcid, now_ms)
        left_ms = since_ms + MOST_MS - now_ms
        for holder, held in self.by_vcid.get(vcid, {}).items():
            if (
                left_ms > 0
                and holder != producer
                and held.began_ms < began_ms
                and held.covers(hashes)
            ):
                # Most reservations are used long before their end.
                retry_ms = min(RETRY_SHARE * (now_ms - held.granted_ms), MOST_RETRY_MS, left_ms)
                return max(retry_ms, LEAST_RETRY_MS)
        return 0

    def grant(
        self, vcid: int, producer: str, hashes: Collection[int], *, began_ms: float, length_ms: float,
        now_ms: float,
    ) -> bool:  # fmt: skip
        """Reserve the keys of a call that has just had a conflict. Return False if there is no room."""
        for known in list(self.by_vcid):
            self._drop_ended(known, now_ms)
        own = self.by_vcid.get(vcid, {}).get(producer)
        if own is None and sum(map(len, self.by_vcid.values())) >= MOST_RESERVATIONS:
            return False
        wanted = Reservation(
            hashes=frozenset(hashes if len(hashes) <= MOST_KEYS else ()), began_ms=began_ms,
            granted_ms=now_ms, until_ms=now_ms + min(length_ms, MOST_MS),
        )  # fmt: skip
        # Other calls of the same producer must not displace its oldest one.
        if own is not None and own.began_ms < began_ms and own.hashes != wanted.hashes:
            return False
        self.by_vcid.setdefault(vcid, {})[producer] = wanted
        return True

    def release(self, vcid: int, producer: str, hashes: Collection[int]) -> None:
        """End a producer's reservation if it was for the call with these keys, which has come again."""
        own = self.by_vcid.get(vcid, {}).get(producer)
        if own is not None and own.covers(hashes):
            self._drop(vcid, producer)

    def _drop_ended(self, vcid: int, now_ms: float) -> None:
        for producer, held in list(self.by_vcid.get(vcid, {}).items()):
            if held.until_ms <= now_ms:
                self._drop(vcid, producer)

    def _drop(self, vcid: int, producer: str) -> None:
        del self.by_vcid[vcid][producer]
        if not self.by_vcid[vcid]:
            del self.by_vcid[vcid]
