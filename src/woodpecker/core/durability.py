"""What an acknowledged message survives: in words, by where open segments lie and how many journals answer (pure)."""

from __future__ import annotations

from collections.abc import Collection

from woodpecker.core.ids import Kind

COPIES = 2  # journals that must have a block before it counts


def promise(kinds: Collection[Kind], journals: int) -> str:
    """The weakest that holds for messages in open segments of these kinds."""
    if Kind.QUORUM in kinds:
        return _by_journals(journals)
    if Kind.FILE in kinds:
        return "An acknowledged message is on the disk of the store: it survives a crash, and is lost with that disk."
    if Kind.OBJECT in kinds:
        return "An acknowledged message is in the bucket: it survives the loss of all machines."
    return "No segment is open: nothing is being written now."


def _by_journals(journals: int) -> str:
    if journals > COPIES:
        return (
            "An acknowledged message is on two disks or more: it survives the loss of one, and of all once it is in "
            "the bucket."
        )
    if journals == COPIES:
        return (
            "An acknowledged message is on both disks that are left: it survives the loss of one, but producing would "
            "stop."
        )
    return (
        "Too few journals answer: nothing new is acknowledged until a second one is back. To do without them, as in "
        "a restored store: woodpecker cluster mode object"
    )
