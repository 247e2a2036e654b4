"""Describes what an acknowledged message survives, given the open segments and live journals."""

from collections.abc import Collection, Iterable
from enum import Enum, auto
from typing import TYPE_CHECKING

from woodpecker.log.rules.ids import Kind
from woodpecker.log.rules.membership import NodeRecord, NodeState

if TYPE_CHECKING:
    from woodpecker.log.rules.manifest import Manifest

COPIES = 2  # journals that must have a block before it is acknowledged


class Protection(Enum):
    """What holds a message that has just been acknowledged."""

    TOO_FEW_JOURNALS = auto()
    ONE_DISK = auto()
    JOURNALS = auto()
    BUCKET = auto()


def kind_written(manifest: Manifest) -> Kind:
    """Return the kind of a log's open segment, or else that of its next one."""
    return manifest.options.mode if manifest.open_segment is None else manifest.open_segment.kind


def writable_journals(journals: Iterable[NodeRecord], answering: frozenset[str]) -> frozenset[str]:
    """Return the names of the journals that respond and are not drained."""
    return answering - {journal.node for journal in journals if journal.state is NodeState.DRAINED}


def protection_of(kinds: Collection[Kind], journals: int, *, in_bucket: bool) -> Protection | None:
    """Return the weakest protection among segments of these kinds, or None if there are none."""
    if Kind.QUORUM in kinds and journals < COPIES:
        return Protection.TOO_FEW_JOURNALS
    if Kind.FILE in kinds or (Kind.OBJECT in kinds and not in_bucket):
        return Protection.ONE_DISK
    if Kind.QUORUM in kinds:
        return Protection.JOURNALS
    return Protection.BUCKET if kinds else None


def promise(
    kinds: Collection[Kind], journals: int, *, in_bucket: bool = True, is_pinned: bool = False
) -> str:
    """Return the weakest promise that holds for messages in open segments of these kinds.

    Args:
        in_bucket: whether the store is a bucket. A directory can hold logs of any mode, for
            instance after a restore, and is never safer than its disk.
        is_pinned: whether some of the logs in mode quorum are pinned to it.
    """
    protection = protection_of(kinds, journals, in_bucket=in_bucket)
    if protection is Protection.TOO_FEW_JOURNALS:
        return (
            "Too few journals answer: nothing new is acknowledged until a second one is back. To run without journals, "
            "for example in a restored store, run: woodpecker cluster mode object"
        ) + (" --all" if is_pinned else "")
    if protection is Protection.JOURNALS:
        return _by_journals(journals, in_bucket=in_bucket)
    if protection is None:
        return "No segment is open: nothing is being written now."
    if not in_bucket:
        return "An acknowledged message is on the disk of the store: it survives a crash, and is lost with that disk."
    if protection is Protection.ONE_DISK:
        return (
            "An acknowledged message is on the disk of the buffer: it survives a crash, and is lost with that disk "
            "until it is in the bucket."
        )
    return "An acknowledged message is in the bucket: it survives the loss of all machines."


def _by_journals(journals: int, *, in_bucket: bool) -> str:
    later = " Once it is sealed, it is only on the disk of the store, and is lost with that disk."
    if journals > COPIES:
        return "An acknowledged message is on two disks or more: it survives the loss of one" + (
            ", and the loss of all disks once it is in the bucket." if in_bucket else f".{later}"
        )
    return (
        "An acknowledged message is on both disks that are left: it survives the loss of one, but producing would "
        "stop."
    ) + ("" if in_bucket else later)
