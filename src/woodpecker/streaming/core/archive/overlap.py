"""What rounds must know of each other, because one begins before the earlier ones are recorded.

- [C430] A round continues each channel where the previous round left it, and rounds are recorded in
  order. If a channel's part of a round is not recorded, neither are the parts that continue it, nor
  their cuts. The channel then starts again from the fold.
- [C431] A round that skips expired messages also removes what earlier rounds have yet to record. So
  its cut is judged and described as if those were recorded.
"""

from msgspec import Struct

from woodpecker.streaming.core.archive.expiry import cut_after, limits_of, removed_end_of
from woodpecker.streaming.core.archive.records import Extension, Slice
from woodpecker.streaming.core.archive.rules import may_extend
from woodpecker.streaming.core.batch_meta import Cut
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.read.start import moves_start

# Uploaded rounds hold no messages, but about 1 kB for each part, and they queue behind one that hangs.
MOST_ROUNDS, MOST_PARTS = 64, 32_000


class Part(Struct, eq=False):
    """One round's result for one channel.

    Attributes:
        cut: where the channel's start must be raised to before the extension is recorded [C53].
        limits: the retention under which the round may have skipped messages, if there is one.
        is_abandoned: whether it will never be recorded.
    """

    extension: Extension
    cut: Cut | None = None
    limits: tuple[int | None, int | None] | None = None
    is_abandoned: bool = False


class Unrecorded:
    """The parts of a leader's rounds in flight, seen together with its fold."""

    def __init__(self, fold: Fold) -> None:
        self._fold = fold
        self._parts: dict[int, list[Part]] = {}  # by vcid, oldest first

    def has_room(self, rounds: int) -> bool:
        """Return whether another round may begin while so many are in flight."""
        return rounds < MOST_ROUNDS and sum(map(len, self._parts.values())) < MOST_PARTS

    def newest(self, vcid: int) -> Part | None:
        """Return the part that the next round continues, or None if that begins at the fold."""
        parts = self._parts.get(vcid)
        return parts[-1] if parts else None

    def add(self, part: Part, after: Part | None) -> None:
        """Add a part, given what ``newest`` returned when its round began [C430]."""
        if after is not None and after.is_abandoned:
            part.is_abandoned = True
        else:
            self._parts.setdefault(part.extension.vcid, []).append(part)

    def may_record(self, part: Part) -> bool:
        """Return whether a part's cut and extension may be written now [C430]."""
        fold, vcid = self._fold, part.extension.vcid
        # Another retention may want the messages that were skipped.
        if part.limits not in (None, limits_of(fold, vcid)):
            return False
        # A channel that was emptied before its first full round no longer holds the log back [C57].
        archive = fold.archives.get(vcid)
        is_wanted = vcid in fold.uncopied or (archive is not None and not archive.is_partial)
        return is_wanted and not part.is_abandoned and may_extend(fold, part.extension)

    def recorded(self, part: Part) -> None:
        """Forget a part that the fold now has."""
        parts = self._parts[part.extension.vcid]
        parts.remove(part)
        if not parts:
            del self._parts[part.extension.vcid]

    def abandon(self, part: Part) -> None:
        """Give up a part whose turn has come, and all that continue it [C430]."""
        if not part.is_abandoned:
            for other in self._parts.pop(part.extension.vcid):
                other.is_abandoned = True

    def last_slice(self, vcid: int) -> Slice | None:
        """Return a channel's newest slice, recorded or not, unless it lies below the start."""
        fold = self._fold
        for part in reversed(self._parts.get(vcid, ())):
            if part.extension.slices:
                last = part.extension.slices[-1]
                return last if moves_start(fold, vcid, cut_after(last)) else None
        slices = fold.archives.of(vcid).slices
        return slices[-1] if slices else None

    def removed_end(self, vcid: int) -> tuple[int, int]:
        """Return where the messages of earlier rounds end that a new round's cut removes [C431]."""
        cuts = [part.cut for part in self._parts.get(vcid, ())]
        if last := self.last_slice(vcid):
            cuts.append(cut_after(last))
        moving = (cut for cut in cuts if cut is not None and moves_start(self._fold, vcid, cut))
        return max(map(removed_end_of, moving), default=(0, 0))
