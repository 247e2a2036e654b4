"""The questions that the Kafka server may ask a leader about its log, instead of reading the fold.

The fold includes batches that are not acknowledged yet, and that a failover may lose. So the caller
chooses between ``leader.durable``, which leaves those out, and ``leader.sequenced``, which does not.
"""

from collections.abc import Container, Iterator, Mapping
from functools import partial
from typing import Protocol

from woodpecker.streaming.core.archive.expiry import occupied_bytes
from woodpecker.streaming.core.batch_meta import Records
from woodpecker.streaming.core.features import OWNERS
from woodpecker.streaming.core.groups.members import ConsumerGroup
from woodpecker.streaming.core.groups.records import Committed, Group, changes, idle
from woodpecker.streaming.core.groups.share import ShareGroup
from woodpecker.streaming.core.mirror.rules import copies_of
from woodpecker.streaming.core.offsets import Offsets
from woodpecker.streaming.core.refusals import Refusal
from woodpecker.streaming.core.tables.kafka_producers import SessionRow
from woodpecker.streaming.core.tables.key_guards import KeyGuard
from woodpecker.streaming.core.tables.participants import OpenTxn
from woodpecker.streaming.core.txn.coordinator import Holder
from woodpecker.streaming.core.txn.participant import Verified, needs_check, number_of_write
from woodpecker.streaming.core.write.admission import Refuse, trim_refusal
from woodpecker.streaming.core.write.kafka_admission import Again, may_overtake, validate_records
from woodpecker.streaming.node.ownership import owner_in
from woodpecker.streaming.node.quotas import Accounts, Quotas
from woodpecker.streaming.node.sequencer import Sequencer


class ValidateRecords(Protocol):
    """Returns ``records`` if that batch should be written now, and otherwise its response."""

    def __call__(
        self, vcid: int, records: Records, *, tick: int, barred: Refusal | None,
        held_back: tuple[int, int] | None, ahead_max_ms: int, wall_us: int, session_room: int,
    ) -> Records | Again | Refuse: ...  # fmt: skip


class DurableState:
    """Answers from acknowledged batches alone, so a client may be told at once."""

    def __init__(self, sequencer: Sequencer) -> None:
        self._sequencer = sequencer
        self._fold = sequencer.fold

    def end_offset(self, vcid: int) -> int:
        """Return the offset after a channel's last message, or 0 if the log has no such channel."""
        return self._sequencer.acked_offset(vcid)

    @property
    def counted_from(self) -> int:
        """The seq from which the log counts offsets, or -1 if it does not count them yet."""
        seq = self._fold.counted_from
        return seq if seq < self._sequencer.acked else -1

    def first_counted_offsets(self) -> dict[int, int]:
        """Return by vcid the offsets at which older channels stood when the counting began."""
        if self.counted_from < 0:
            return {}
        return {vcid: offsets.next for vcid, offsets in self._fold.first_counted(tick=0).items()}


class SequencedState:
    """Answers from all sequenced batches, including those that are not acknowledged yet.

    Use an answer to decide what to write, before the next await [C5], or how to read. A response
    that reveals one must wait for ``leader.settled``, called after the question [C6].
    """

    def __init__(self, sequencer: Sequencer, quotas: Quotas) -> None:
        self._sequencer = sequencer
        self._fold = sequencer.fold
        self._quotas = quotas

    # --- channels ---

    def has_partition(self, vcid: int) -> bool:
        """Return whether the log holds a channel and counts its offsets."""
        return vcid in self._fold.offsets and vcid in self._fold.vchannels

    def name_of(self, vcid: int) -> str:
        """Return the name of a channel that the log holds."""
        return self._fold.vchannels[vcid].name

    @property
    def key_guards(self) -> Mapping[int, KeyGuard]:
        """The guards of the partitions that take only their own keys, at any time [C1239]."""
        return self._fold.key_guards

    @property
    def next_seq(self) -> int:
        """The seq of the next batch."""
        return self._fold.next_seq

    def topic_and_growth(self, vcid: int) -> tuple[str, bool]:
        """Return the topic of a partition that the log holds, and whether it has gained others."""
        return self._fold.vchannels[vcid].topic, vcid in self._fold.growths

    def quota_accounts(self, vcid: int) -> Accounts:
        """Return the quotas on writing that apply to a channel."""
        return self._quotas.accounts_of(self._fold, vcid)

    def retention_age_s(self, vcid: int) -> int | None:
        """Return the age at which a channel's messages expire, or None if they do not."""
        channel = self._fold.vchannels.get(vcid)
        return None if channel is None else channel.retention_age_s

    def archived_tick(self, vcid: int, offset: int) -> int:
        """Return a tick that is not newer than the message at an offset, or -1 without an archive."""
        archive = self._fold.archives.of(vcid)
        if not archive.slices:
            return -1
        at, slices = archive.at_offset(offset), archive.slices
        return slices[at].first_tick if at < len(slices) else slices[-1].last_tick

    def passed(self, vcid: int) -> int:
        """Return the seq below which the log's batches of a channel are archived or dropped [C77]."""
        return self._fold.passed(vcid)

    def newest_time_ms(self, vcid: int) -> int:
        """Return the highest create time that was ever written to a channel, or -1."""
        return self._fold.offsets.get(vcid, Offsets()).newest_ms

    def trim_refusal(self, vcid: int) -> Refusal | None:
        """Return why clients may not move a channel's start, or None if they may."""
        return trim_refusal(self._fold, vcid)

    def stored_bytes(self, earliest: int) -> dict[int, int]:
        """Return by vcid an estimate of each channel's size, given the first seq of the log."""
        fold = self._fold
        return {vcid: occupied_bytes(fold, vcid, earliest=earliest) for vcid in fold.vchannels}

    # --- producers ---

    def records_validator(self) -> ValidateRecords:
        """Return a function that judges a Kafka batch by all that was sequenced before the call."""
        return partial(validate_records, self._fold)

    def may_overtake(
        self, vcid: int, records: Records, held_back: tuple[int, int] | None
    ) -> Refusal | None:
        """Return the refusal for a Kafka batch that would start a session too early [C770]."""
        return may_overtake(self._fold, vcid, records, held_back)

    def transaction_of_write(
        self, vcid: int, who: Holder, verified: Verified | Refusal | None, monotonic_us: int
    ) -> int | Refuse:
        """Return the number of the transaction that a batch belongs to, or refuse it [C69]."""
        number = number_of_write(self._fold, vcid, who, verified, monotonic_us)
        if isinstance(number, Refusal):
            return Refuse(refusal=number, rests_on=self._fold.next_seq)
        return number

    def needs_verification(self, participant: int | str, who: Holder) -> bool:
        """Return whether the coordinator must confirm a write to a channel or a group [C68]."""
        return needs_check(self._fold, participant, who)

    def open_transaction(self, vcid: int, producer: int) -> OpenTxn | None:
        """Return the transaction that a producer has open in a channel, if there is one."""
        return self._fold.open_txns.of(vcid, producer)

    def producers(self, vcids: Container[int]) -> Iterator[list[SessionRow]]:
        """Yield the sessions in some channels in portions, between which others may run."""
        return self._fold.kafka_sessions.in_channels(vcids)

    # --- groups ---

    @property
    def groups(self) -> Mapping[str, Group]:
        """The offsets and the classic generation of each consumer group."""
        return self._fold.groups

    @property
    def consumer_groups(self) -> Mapping[str, ConsumerGroup]:
        """The members of the groups that use the consumer protocol."""
        return self._fold.consumer_groups

    @property
    def share_groups(self) -> Mapping[str, ShareGroup]:
        """The share groups."""
        return self._fold.share_groups

    @property
    def group_owners(self) -> Mapping[str, str]:
        """The owners of consumer groups and share groups. A row may precede its group."""
        return self._fold.group_owners

    @property
    def keeps_owners(self) -> bool:
        """Whether the log has the feature level at which owners are recorded."""
        return self._fold.features >= OWNERS

    def owner_of(self, vcid: int, name: str) -> str | None:
        """Return the owner of a subscription or queue, "" if it has none, or None if it is missing."""
        return owner_in(self._fold, vcid, name)

    def has_group(self, name: str) -> bool:
        """Return whether a consumer group or a share group has left anything in the log."""
        fold = self._fold
        is_shared = name in fold.share_groups and fold.share_groups[name].is_created
        return name in fold.groups or is_shared or name in fold.pending_offsets

    def offsets_to_write(
        self, group: str, offsets: Mapping[int, Committed]
    ) -> tuple[tuple[int, Committed], ...]:
        """Return those of a commit's offsets, by vcid, that need a record."""
        fold, before = self._fold, self._fold.groups.get(group)
        # Even an unchanged offset must be written if it overrules a pending one [C75], or ends the
        # copying of that offset from a mirror's source [C270].
        if group in fold.pending_offsets or not copies_of(fold, group).isdisjoint(offsets):
            before = None
        return changes(before, offsets, self._sequencer.next_tick)

    def idle_groups(self) -> dict[str, Group]:
        """Return the groups that have not been used for a long time."""
        return idle(self._fold.groups, self._sequencer.age_clock_us)

    def has_pending_offsets(self, group: str) -> bool:
        """Return whether an open transaction has offsets of a group."""
        return group in self._fold.pending_offsets
