"""How a running service takes in the channels that a restore has written into a new log.

The restore reserves the log's name in a record, and writes the log and the offsets of the groups.
No client can see any of that, because it belongs to vcids that no channel has yet.

- [C245] The coordinator stores the topic's record as CREATING, and only then marks the log as
  adopted. From then on it or its successor finishes the topic, with all partitions. A log is
  deleted only once it is marked as abandoned, and its topic is then never finished.
- [C246] Several topics can share a log, and then appear together or not at all. The coordinator
  stores the record of the first topic last, and only that topic adopts the log. Any other topic
  that finds the log undecided abandons it, because some records may be missing.
- The partitions have consecutive vcids in that log, whose checkpoint already lists them.

Every change below is safe to repeat, as a compare-and-swap with an unknown outcome requires [L6].
"""

from dataclasses import replace
from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.channels.modes import is_restored, mode_attributes
from woodpecker.streaming.core.mirror.source import partition_attributes
from woodpecker.streaming.core.records import Life, VchannelRecord, partition_name

# The request of a restored topic begins with this, and identifies the backup and the original.
REQUEST_PREFIX = "restore-"
LASTS_MS = 86_400_000


class Stage(StrEnum):
    """How far the log of a restored channel has got."""

    WRITING = "writing"
    ADOPTED = "adopted"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredLog:
    """The log that a restore writes.

    Attributes:
        channel: the name of its first topic, until the log is adopted or abandoned.
        vcid: that of the first topic's partition 0.
        more_vcids: how many of the next vcids are this attempt's too, or 0 if it has one topic. No
            other attempt has any of them.
        term: the term of the pchannel's record, above all in the log [C130].
    """

    channel: str
    vcid: int
    log_id: str
    term: int
    started_ms: int
    stage: Stage = Stage.WRITING
    more_vcids: int = 0

    @property
    def vcids(self) -> range:
        """The vcids among which those of its topics are."""
        return range(self.vcid, self.vcid + self.more_vcids + 1)


def is_superseded(found: RestoredLog, channel: str, now_ms: int) -> bool:
    """Whether a restore of ``channel`` should abandon this one, which was probably killed.

    If it is still running, it only fails.
    """
    is_old = abs(now_ms - found.started_ms) >= LASTS_MS
    return found.stage is Stage.WRITING and (found.channel == channel or is_old)


def decided(found: RestoredLog, vcid: int, stage: Stage) -> RestoredLog:
    """Adopt or abandon the log of the attempt with this vcid, unless that is decided [C245] [C246]."""
    if vcid not in found.vcids or found.stage is not Stage.WRITING:
        return found
    # The record stays, and a deleted channel must not leave its name behind.
    return replace(found, channel="", stage=stage if vcid == found.vcid else Stage.ABANDONED)


def is_at(found: RestoredLog, vcid: int, stage: Stage) -> bool:
    """Whether the attempt with this vcid has the name, and is at this stage."""
    return vcid in found.vcids and found.stage is stage


def reserved(
    found: RestoredLog | None, cleared: RestoredLog | None, new: RestoredLog
) -> RestoredLog:
    """Take a name that was never used, or whose abandoned log ``cleared`` has been deleted."""
    return new if found is None or (found == cleared and found.stage is Stage.ABANDONED) else found


def is_from_backup(record: VchannelRecord) -> bool:
    """Whether a topic is restored. Ordinary ones can be placed on such a log later."""
    return is_restored(record.pchannel) and record.request.startswith(REQUEST_PREFIX)


def partitions_of(topic: VchannelRecord) -> list[VchannelRecord]:
    """Return the records for the partitions above 0 of a restored topic."""
    attributes = mode_attributes(topic.attributes)
    attributes += partition_attributes(topic.attributes, is_added=False)
    return [
        VchannelRecord(
            name=partition_name(topic.name, index),
            vcid=topic.vcid + index,
            pchannel=topic.pchannel,
            state=Life.ACTIVE,
            retention_age_s=topic.retention_age_s,
            attributes=attributes,
            covered=1,
            topic=topic.name,
        )
        for index in range(1, topic.partitions)
    ]
