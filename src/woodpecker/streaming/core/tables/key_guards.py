"""The partitions that take only their own keys. ``core/write/key_guards.py`` has the rules."""

from msgspec import Struct, structs

from woodpecker.streaming.core.tables.base import VcidTable


class GuardKeys(Struct, frozen=True, kw_only=True):
    """Lets the channel ``vcid`` take only the keys of partition ``number`` among ``count``.

    With ``is_agreed``, all partitions do that, and none holds a key of another one [C1239].
    """

    number: int
    count: int
    is_agreed: bool = False


class KeyGuard(Struct, frozen=True, array_like=True):
    """The guard of one partition, which has refused keys by this ``count`` from ``seq`` on."""

    number: int
    count: int
    seq: int
    is_agreed: bool = False


class KeyGuardTable(VcidTable[KeyGuard]):
    """Holds the guards by vcid."""

    def apply(self, vcid: int, record: GuardKeys, seq: int) -> None:
        """Apply a record that has this seq."""
        if (known := self.get(vcid)) is not None and known.count == record.count:
            seq = known.seq
        self[vcid] = KeyGuard(record.number, record.count, seq, record.is_agreed)

    def grow(self, vcid: int, count: int, seq: int) -> None:
        """Follow a cut. Nothing is known yet of the partitions that it adds."""
        if vcid in self:
            self[vcid] = structs.replace(self[vcid], count=count, seq=seq, is_agreed=False)
