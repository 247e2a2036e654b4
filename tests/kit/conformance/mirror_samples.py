"""A sample of each request that concerns a mirror, with its reply."""

from typing import Any

from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.requests import Channel, Done, Request
from woodpecker.streaming.requests import mirror as mirrors

_STATES = mirrors.MirroredPartitions(
    partitions=(
        mirrors.MirroredPartition(
            vcid=7,
            start=3,
            end=1 << 40,
            is_mirrored=True,
            copied_ms=9,
            complete_ms=8,
            leader_epoch=0,
            size_bytes=6,
            oldest_ms=5,
        ),
        mirrors.MirroredPartition(
            vcid=8, promoted_at=0, refusal=Refusal(kind=ErrorCode.FENCED, message="promoted")
        ),
    )
)
_RANGE = mirrors.CopiedRange(
    vcid=7,
    expected_end=5,
    end=1 << 40,
    batches=(b"a", b"b"),
    start=3,
    leader_epoch=0,
    complete_ms=8,
)
_OFFSETS = (
    mirrors.CopiedOffset(name="orders", vcid=7, offset=0, metadata="m", expected=0),
    mirrors.CopiedOffset(name="orders:1", vcid=8, is_deleted=True, is_copy=True),
)

MIRROR_EXCHANGES: tuple[tuple[Request[Any], object], ...] = (
    (mirrors.DescribeMirrored(pchannel="p0", vcids=(7, 8)), _STATES),
    (mirrors.AppendMirrored(pchannel="p0", ranges=(_RANGE,)), _STATES),
    (
        mirrors.CommitMirrored(pchannel="p0", group="billing", offsets=_OFFSETS, subscribes=True),
        mirrors.MirroredGroup(homes=4, has_moved=True, is_followed=True, offsets=_OFFSETS),
    ),
    (
        mirrors.ListCopiedGroups(pchannel="p0", partitions=_OFFSETS),
        mirrors.CopiedGroups(homes=4, groups=(mirrors.CopiedGroup(name="billing", vcids=(7, 8)),)),
    ),
    (
        mirrors.PromoteMirror(name="orders", vcid=7, ends=(0, 5), force=True),
        Channel(name="orders", vcid=7, pchannel="p0", settings_withheld=True),
    ),
    (mirrors.PromotePartitions(pchannel="p0", vcids=(7,), ends=(5,), dry_run=True), Done()),
    (
        mirrors.RevertMirror(
            name="orders", vcid=7, partitions=2, servers="k:9092", topic_id="c/t", dry_run=True
        ),
        Channel(name="orders", vcid=7, pchannel="p0"),
    ),
    (mirrors.RevertPartitions(pchannel="p0", vcids=(7,), dry_run=True), Done()),
)
