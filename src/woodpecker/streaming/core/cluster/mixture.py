"""Sums up a service's logs by the mode that they are pinned to, for the status and the console."""

from collections.abc import Mapping, Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.ids import Kind
from woodpecker.streaming.core.cluster.planning import USUAL_ZONES, Prices, replication_usd
from woodpecker.streaming.requests import PchannelInfo


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """The logs that have one pin.

    Attributes:
        pin: "" for those that follow the cluster's mode.
        kinds: the modes in which they write now.
    """

    pin: str
    kinds: frozenset[Kind]
    logs: int
    partitions: int
    bytes_s: float

    @property
    def is_suspended(self) -> bool:
        """Whether some of them write in another mode than their pin, as after a restore."""
        return bool(self.pin and self.kinds - {Kind(self.pin)})


def parts_of(pchannels: Sequence[PchannelInfo], kinds: Mapping[str, Kind]) -> list[Part]:
    """Return the unpinned logs first. ``kinds`` has the mode of some or all logs, by their names."""
    parts = []
    for pin in sorted({pchannel.mode for pchannel in pchannels}):
        own = [pchannel for pchannel in pchannels if pchannel.mode == pin]
        statuses = [pchannel.status for pchannel in own if pchannel.status is not None]
        parts.append(
            Part(
                pin=pin,
                kinds=frozenset(kinds[pchannel.log] for pchannel in own if pchannel.log in kinds),
                logs=len(own),
                partitions=sum(status.vchannels for status in statuses),
                bytes_s=sum(status.bytes_s for status in statuses),
            )
        )
    return parts


def transfer_per_month(parts: Sequence[Part]) -> float:
    """Return what the traffic to journals costs at the present rate, if they are in three zones."""
    bytes_s = sum(part.bytes_s for part in parts if Kind.QUORUM in part.kinds)
    return round(replication_usd(bytes_s, USUAL_ZONES, Prices()), 2)
