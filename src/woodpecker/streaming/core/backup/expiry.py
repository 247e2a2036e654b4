"""Keeps retention from emptying what a restore has just brought back.

[C247] A restore removes the age limit of a channel or log if the limit would at once remove the
older half of the time that its messages span. It never does so silently.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from woodpecker.streaming.core.archive.expiry import first_tick
from woodpecker.streaming.core.channels import default_retention
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import VchannelRecord

Span = tuple[int, int]
"""The times of the oldest and the newest message, in microseconds since 1970."""


class AgeLimits:
    """Decides which age limits one restore removes, and remembers that for its report.

    Args:
        keeps_expired: True to remove each limit that has passed a message, and False for none.

    Attributes:
        removed: by kind and name, the age that each had.
        expiring: the kinds and names of those that keep their limit, and so lose messages.
    """

    def __init__(self, now_us: int, *, keeps_expired: bool | None = None) -> None:
        self.removed: dict[tuple[str, str], int] = {}
        self.expiring: list[tuple[str, str]] = []
        self._now_us = now_us
        self._keeps_expired = keeps_expired

    def removes(self, kind: str, name: str, age_s: int | None, spans: Iterable[Span]) -> bool:
        """Decide for a log or a channel, given the spans of its parts that have messages."""
        times = sorted(time for span in spans for time in span)
        if age_s is None or not times or times[0] >= (cutoff := self._now_us - age_s * 1_000_000):
            return False
        is_half = times[0] + times[-1] < 2 * cutoff
        if is_half if self._keeps_expired is None else self._keeps_expired:
            self.removed[kind, name] = age_s
            return True
        self.expiring.append((kind, name))
        return False

    def must_remove(self, kind: str, name: str) -> bool:
        """Return whether a limit is removed because the user has asked for that."""
        return bool(self._keeps_expired) and (kind, name) in self.removed

    def forget(self, kind: str, name: str) -> None:
        """Drop the decision for something that was not restored after all."""
        self.removed.pop((kind, name), None)
        self.expiring = [other for other in self.expiring if other != (kind, name)]

    def of_topic(self, topic: VchannelRecord, spans: Iterable[Span]) -> VchannelRecord:
        """Return the record with which a topic is restored."""
        if not self.removes("channel", topic.name, topic.retention_age_s, spans):
            return topic
        stored = topic.attributes, topic.retention_age_s
        attributes, age_s = default_retention.changed(
            stored, default_retention.FOREVER, new_age_s=0
        )
        return replace(topic, attributes=attributes, retention_age_s=age_s)

    def of_channels(
        self, channels: Iterable[VchannelRecord], spans: Mapping[int, Span]
    ) -> list[VchannelRecord]:
        """Do the same for all topics among the records of a backup. ``spans`` is by vcid."""
        channels, by_topic = list(channels), dict[str, list[Span]]()
        for channel in channels:
            if channel.vcid in spans:
                by_topic.setdefault(channel.topic or channel.name, []).append(spans[channel.vcid])
        return [self.of_topic(channel, by_topic.get(channel.name, ())) for channel in channels]


def span_of(fold: Fold, vcid: int) -> Span | None:
    """Return the span of a partition's messages, or None if it has none or never loses any by age."""
    offsets = fold.offsets.get(vcid)
    if offsets is None:
        return fold.vchannels[vcid].tick, fold.last_tick
    if offsets.start == offsets.next or vcid in fold.mirrors:
        return None
    slices, marks = fold.archives.of(vcid).slices, fold.kept.get(vcid, ())
    newest = max(slices[-1].last_tick if slices else -1, marks[-1][1] if marks else -1)
    return first_tick(fold, vcid), fold.last_tick if newest < 0 else newest
