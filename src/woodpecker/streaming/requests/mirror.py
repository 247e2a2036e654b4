"""The requests with which a copier fills mirrored topics, and their replies. All may be repeated."""

from collections.abc import Sequence

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.mirror.health import Health, decode
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.requests import Channel, Done, Request
from woodpecker.streaming.requests.base import Callers, Service, declare


@dataclass(frozen=True, slots=True, kw_only=True)
class MirroredPartition:
    """The durable state of one partition.

    Attributes:
        is_mirrored: whether only a copier may write to it. Promotion ends that.
        promoted_at: its end when it was promoted, or -1 if it was not.
        leader_epoch: the source's leader epoch at the last copied offset, or -1.
        copied_ms: when its end last moved through a copier, in ms since 1970, or 0.
        complete_ms: the last ``CopiedRange.complete_ms`` that was stored, or 0. Read ``health``.
        size_bytes: at least what a limit on its size would count. Only ``DescribeMirrored`` sets it.
        oldest_ms: no message arrived here before this time. Only ``DescribeMirrored`` sets it.
        refusal: why the request failed for this partition. It is CONDITION if the partition ends
            elsewhere than expected, FENCED after promotion, and GONE after deletion.
    """

    vcid: int
    start: int = 0
    end: int = 0
    is_mirrored: bool = False
    promoted_at: int = -1
    copied_ms: int = 0
    complete_ms: int = 0
    leader_epoch: int = -1
    size_bytes: int = 0
    oldest_ms: int = 0
    refusal: Refusal | None = None

    @property
    def health(self) -> Health:
        """What the code in ``complete_ms`` says."""
        return decode(self.complete_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class MirroredPartitions:
    """Partitions in the order of the request."""

    partitions: Sequence[MirroredPartition] = ()


@declare(Service.HANDLER, needs=Action.SEE)
@dataclass(frozen=True, slots=True, kw_only=True)
class DescribeMirrored(Request[MirroredPartitions]):
    """Asks for the state of partitions in one log, which need not be mirrored."""

    pchannel: str
    vcids: Sequence[int] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedRange:
    """What the source's partition holds from ``expected_end`` up to ``end``.

    Attributes:
        batches: its committed record batches in order, one in each item, with their base offsets.
            All other offsets of the range become gaps.
        start: the source's first offset. Our start follows it, but not beyond ``end``.
        leader_epoch: the source's leader epoch at the last offset of the range.
        complete_ms: the code of the copy's health with this range, as in ``core/mirror/health.py``
            [C195]. With 0, the stored code stays.
    """

    vcid: int
    expected_end: int
    end: int
    batches: Sequence[bytes] = ()
    start: int = 0
    leader_epoch: int = -1
    complete_ms: int = 0


@declare(Service.HANDLER, needs=(Action.WRITE, Action.CONFIGURE, Action.TRIM))
@dataclass(frozen=True, slots=True, kw_only=True)
class AppendMirrored(Request[MirroredPartitions]):
    """Appends each range to its partition, if that ends where the range begins [C191]."""

    pchannel: str
    ranges: Sequence[CopiedRange] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedOffset:
    """A group's offset in the partition with this channel name and vcid.

    Attributes:
        offset: the offset to commit, or -1 to change nothing.
        expected: what the group had here before the source was asked, or -1 for none [C193].
        is_deleted: in a request, whether to remove the offset because the source has none [C271].
        is_copy: in a reply, whether a copier wrote the offset [C270].
    """

    name: str
    vcid: int
    offset: int = -1
    metadata: str = ""
    expected: int = -1
    is_deleted: bool = False
    is_copy: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class MirroredGroup:
    """A group's durable offsets in the partitions that the request named.

    Attributes:
        homes: the number of logs that store groups. If the request went to the wrong one for its
            group, nothing was done and the other fields are empty.
        has_moved: whether the group has had a member or another commit here.
        is_followed: whether copiers may commit where it has no offset of its own [C270].
    """

    homes: int
    has_moved: bool = False
    is_followed: bool = False
    offsets: Sequence[CopiedOffset] = ()


@declare(Service.HANDLER, needs=(Action.READ, Action.WRITE, Action.CONFIGURE, Action.USE_GROUP))
@dataclass(frozen=True, slots=True, kw_only=True)
class CommitMirrored(Request[MirroredGroup]):
    """Commits the offsets that a consumer group has in the source, or only reads ours."""

    pchannel: str
    group: str
    offsets: Sequence[CopiedOffset] = ()
    subscribes: bool = False  # its protocol type in the source is "consumer"


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedGroup:
    """A group, and the partitions in which it has an offset that a copier wrote."""

    name: str
    vcids: Sequence[int] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedGroups:
    """The groups of one log. ``homes`` is the number of logs that store groups."""

    homes: int
    groups: Sequence[CopiedGroup] = ()


@declare(Service.HANDLER, needs=(Action.READ_OFFSETS, Action.SEE_GROUP))
@dataclass(frozen=True, slots=True, kw_only=True)
class ListCopiedGroups(Request[CopiedGroups]):
    """Lists the groups that have a copied offset in one of these partitions."""

    pchannel: str
    partitions: Sequence[CopiedOffset] = ()


@declare(Service.COORDINATOR, needs=Action.CONFIGURE, channel="name", audit="promote mirror")
@dataclass(frozen=True, slots=True, kw_only=True)
class PromoteMirror(Request[Channel]):
    """Makes a topic writable, provided that its partitions end at ``ends`` [C192].

    With ``force``, they are promoted wherever they end. With ``finish``, the topic is finished in the
    same step, as its source is.
    """

    name: str
    vcid: int
    ends: Sequence[int] = ()
    force: bool = False
    finish: bool = False


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class PromotePartitions(Request[Done]):
    """The coordinator's order to promote partitions of one log. Empty ``ends`` are not checked."""

    pchannel: str
    vcids: Sequence[int] = ()
    ends: Sequence[int] = ()
    dry_run: bool = False
    finish: bool = False


@declare(Service.COORDINATOR, needs=Action.CONFIGURE, channel="name", audit="revert mirror")
@dataclass(frozen=True, slots=True, kw_only=True)
class RevertMirror(Request[Channel]):
    """Makes a topic a mirror again, unless something was written since its promotion [C285].

    Attributes:
        partitions: how many it must have.
        servers, topic_id: its source. The id must be the one that its record has, if it has one.
    """

    name: str
    vcid: int
    partitions: int
    servers: str
    topic_id: str
    dry_run: bool = False


@declare(Service.MANAGER, needs=Callers.MEMBERS)
@dataclass(frozen=True, slots=True, kw_only=True)
class RevertPartitions(Request[Done]):
    """The coordinator's order to revert all of these partitions of one log, or none."""

    pchannel: str
    vcids: Sequence[int] = ()
    dry_run: bool = False


PartitionRequest = DescribeMirrored | AppendMirrored | PromotePartitions | RevertPartitions
