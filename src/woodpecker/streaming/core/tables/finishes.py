"""The channels that are finished. ``core/write/finishing.py`` has the rules."""

from msgspec import Struct

from woodpecker.streaming.core.tables.base import VcidTable


class Finish(Struct, frozen=True, kw_only=True):
    """Closes the channel ``vcid`` to all further messages [C1800]."""


class FinishTable(VcidTable[int]):
    """Holds by vcid the seq of a finished channel's last batch.

    That is its ``Finish``, or a later marker of a Kafka transaction that was open then.
    """
