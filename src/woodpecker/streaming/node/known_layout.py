"""The splits that a node knows of."""

from woodpecker.streaming.core.splits.layout import LayoutRecord, holders_of
from woodpecker.streaming.core.splits.slots import NO_SPLITS


class KnownLayout:
    """Keeps the newest layout that any leader on this node has read or written.

    Attributes:
        holders: finds every partition that this node leads. For others it may name an ancestor.
    """

    def __init__(self) -> None:
        self.holders = NO_SPLITS

    def note(self, layout: LayoutRecord) -> None:
        """Adopt a layout, unless a newer one is known."""
        if len(layout.splits) > len(self.holders.cessions):
            self.holders = holders_of(layout)
