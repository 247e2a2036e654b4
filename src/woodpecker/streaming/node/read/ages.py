"""What a leader remembers about retention by age, so that applying it often costs few requests."""

import asyncio
from dataclasses import field

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.archive.expiry import Expiry, slack_us
from woodpecker.streaming.core.channels.topic_attributes import never_expires
from woodpecker.streaming.node.catalog import NodeCatalog, TopicSettings
from woodpecker.streaming.node.sequencer import Sequencer


@dataclass(slots=True)
class Cutoff:
    """The first tick within one retention age. The channels with that age share it for a moment.

    Attributes:
        seq: where the log reaches that tick, once somebody has searched for it.
        applied: by vcid, the bounds up to which a channel's start has already been moved.
    """

    tick: int
    seq: int | None = None
    searching: asyncio.Lock = field(default_factory=asyncio.Lock)
    applied: dict[int, Expiry] = field(default_factory=dict)


class Ages:
    """Knows for one leader which retention ages apply, and how far each of them reaches."""

    def __init__(self, sequencer: Sequencer, catalog: NodeCatalog, settings: TopicSettings) -> None:
        self._sequencer = sequencer
        self._catalog = catalog
        self._settings = settings
        self._valid: set[int] = set()
        self._cutoffs: dict[int, Cutoff] = {}

    def cutoff(self, age_s: int) -> Cutoff:
        """Return the cutoff of an age, which lags behind the clock by at most ``slack_us``."""
        tick, known = self._sequencer.age_clock_us - age_s * 1_000_000, self._cutoffs.get(age_s)
        if known is None or not 0 <= tick - known.tick < slack_us(age_s):
            if len(self._cutoffs) > len(self._sequencer.fold.vchannels):
                self._cutoffs.clear()
            known = self._cutoffs[age_s] = Cutoff(tick)
        return known

    async def is_valid(self, vcid: int) -> bool:
        """Return False for a compacted topic whose age the coordinator must still remove [C37].

        Raises: Unavailable.
        """
        channels = self._sequencer.fold.vchannels
        channel = channels.get(vcid)
        if channel is None or channel.retention_age_s is None or vcid in self._valid:
            return True
        name = await self._catalog.topic_of(vcid, channel.name) or channel.name
        # The versions that stored such topics did not announce changes of their settings.
        if await self._catalog.sync():
            topic = await self._settings.of(vcid, channel.name, name)
        else:
            topic = await self._catalog.read(name)
        if topic is not None and never_expires(topic.attributes):
            return False
        if len(self._valid) > 2 * len(channels):
            self._valid.intersection_update(channels)
        self._valid.add(vcid)
        return True
