"""Puts the segments that a repair has found back into one chain.

[L41] A segment's first block names the end at which its predecessor was closed, so the digests decide
where each segment ends. Blocks beyond that end, and sealed objects for another end, were never part
of the log. The last segment is fenced and ended as in a takeover. No segment id is used again, and a
gap or a fork is reported instead of being skipped.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import zip_longest
from typing import NamedTuple

from woodpecker.errors import Corrupt
from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.manifest import Anchor, Manifest, Segment
from woodpecker.log.rules.register import Register

# Writers that wrote nothing leave no trace, but programs may have used their epochs for fencing.
EPOCH_GAP = 10_000


class Link(NamedTuple):
    """The copy of a segment to use, and the digest at its end, which the last one may lack."""

    segment: Segment
    digest: str | None


def link(name: str, copies: Iterable[Segment]) -> list[Link]:
    """Choose one copy of each segment that has entries. Of unsealed ones, the first is preferred.

    Raises: Corrupt: the copies do not form one chain.
    """
    by_id: dict[int, list[Segment]] = {}
    for copy in sorted(copies, key=lambda segment: segment.id):
        by_id.setdefault(copy.id, []).append(copy)
    groups, links = list(by_id.values()), list[Link]()
    for group, following in zip_longest(groups, groups[1:]):
        where = f"log {name!r} segment {group[0].id}"
        if len({(segment.epoch, segment.prev_digest) for segment in group}) > 1:
            raise Corrupt(f"{where} was written twice, so restore a backup", where=where)
        digest = None if following is None else following[0].prev_digest
        if digest == group[0].prev_digest:
            continue
        # Segments are sealed in order [L22].
        may_be_sealed = not links or links[-1].segment.sealed is not None
        if (chosen := _choose(group, digest, may_be_sealed=may_be_sealed)) is None:
            raise broken_after(name, group[0])
        links.append(Link(chosen, digest))
    return links


def _choose(group: Sequence[Segment], digest: str | None, *, may_be_sealed: bool) -> Segment | None:
    unsealed = next((segment for segment in group if segment.sealed is None), None)
    if digest is None and unsealed is not None and unsealed.end is not None:
        digest = unsealed.end.digest
    # While nodes hold a segment, its sealed object may come from a takeover that lost [L27].
    is_undecided = digest is None and unsealed is not None and unsealed.kind is Kind.QUORUM
    if is_undecided or not may_be_sealed:
        return unsealed
    sealed = [
        segment
        for segment in group
        if segment.sealed and segment.end and digest in (None, segment.end.digest)
    ]
    # If there is both a rewrite and an index, the blocks may be gone [L35].
    return max(sealed, key=lambda segment: (segment.bytes, segment.is_rewritten), default=unsealed)


def broken_after(name: str, segment: Segment) -> Corrupt:
    """Return the error for a segment that does not lead to the next one that was found."""
    return Corrupt(
        f"log {name!r}: entries are missing in or after segment {segment.id}, which begins at seq "
        f"{segment.base_seq}. Start all LogStore nodes, use the writers' --buffer, or restore a backup",
        where=f"log {name!r} segment {segment.id}",
    )


def from_anchor(manifest: Manifest, anchor: Anchor) -> Manifest:
    """Drop all segments before ``anchor``, which may lie beyond the manifest's end."""
    first = anchor.first_segment
    return replace(
        manifest,
        anchor=anchor,
        trim_point=max(manifest.trim_point, anchor.seq),
        next_segment_id=max(manifest.next_segment_id, first),
        pages=tuple(page for page in manifest.pages if page.last_segment >= first),
        segments=tuple(segment for segment in manifest.segments if segment.id >= first),
    )


def before_seq(register: Register, seq: int) -> Register:
    """Return a register that the blocks from ``seq`` on turn into ``register``."""
    producers = tuple(
        (
            name,
            replace(state, results=tuple(result for result in state.results if result.seq < seq)),
        )
        for name, state in register.producers
    )
    return Register(producers=producers)


def with_returned(old: Manifest, new: Manifest, added: list[Segment]) -> Manifest:
    """Say in the record of a loss that entries have returned. It stays, as snapshots count losses."""
    # Whoever wrote after the loss had a higher epoch.
    is_back = all(segment.epoch < old.epoch for segment in added) and old.open_segment is None
    if not is_back or new.next_seq <= old.next_seq:
        return new
    text = f"a later repair has recovered seqs {old.next_seq} to {new.next_seq - 1}. Until then: "
    losses = (
        replace(loss, reason=text + loss.reason) if loss.from_seq == old.next_seq else loss
        for loss in new.losses
    )
    return replace(new, losses=tuple(losses))
