"""The part that a log's partitions and groups take in transactions.

``core/txn/participant.py`` has the rules. Every function can raise Refused.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from msgspec.structs import astuple

from woodpecker.base.runtime.waves import in_waves
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.core.tables.participants import OpenTxn
from woodpecker.streaming.core.tables.transactional_ids import TransactionalId
from woodpecker.streaming.core.txn import participant as rules
from woodpecker.streaming.core.txn.coordinator import BAD_STATE, Holder, concurrent
from woodpecker.streaming.core.txn.participant import Verified
from woodpecker.streaming.core.txn.records import (
    Marker,
    Participant,
    PendingOffset,
    Target,
    TxnOffsets,
    in_parts,
)
from woodpecker.streaming.core.write.admission import read_only
from woodpecker.streaming.core.write.recent_keys import RecentKeys
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.streaming.node.txn.peers import LAST_TIMEOUT_MS, Peers
from woodpecker.streaming.node.txn.writing import hurry, hurry_if_spanning, prove
from woodpecker.streaming.requests import FindTxn, VerifyTxn, WriteTxnMarkers

ASK_TIMEOUT_S = 5.0
ASKED_AT_ONCE = 16
YOUNG_US = 5_000_000  # a transaction that began since then is not suspected of hanging
OFFSET_BYTES = 40  # the largest pending offset, without its metadata

_log = logging.getLogger("woodpecker.streaming")


async def verify(
    peers: Peers, who: Holder, participants: Mapping[Participant, PchannelLeader]
) -> Verified | Refusal:
    """Ask the coordinator about the first writes of a transaction, all in one request [C68].

    This raises nothing. If there is no answer in time, the refusal makes the client try again.
    """
    led = participants.items()
    # A mirror writes no markers, so an answer from before its promotion could outlive the
    # transaction unnoticed [C69].
    for participant, leader in led:
        fold = leader.sequencer.fold
        if isinstance(participant.target, int) and participant.target in fold.mirrors:
            return read_only(fold.vchannels[participant.target].name)
    asked_us = next(iter(participants.values())).sequencer.monotonic_us
    closed = [
        rules.closed_number(leader.sequencer.fold, participant.target, who.producer)
        for participant, leader in led
    ]

    async def ask(*, proves: bool) -> Verified:
        request = VerifyTxn(
            pchannel=await peers.home_of(who.transactional_id),
            transactional_id=who.transactional_id,
            producer=who.producer,
            epoch=who.epoch,
            participants=[astuple(participant) for participant in participants],
            prove=proves,
        )
        return Verified((await peers.ask(request.pchannel, request)).number, proves, asked_us)

    try:
        async with asyncio.timeout(ASK_TIMEOUT_S):
            for leader in participants.values():
                leader.check_serving()
            answer = await ask(proves=None in closed)
            # A replaced coordinator would give the same outdated answer to every retry.
            is_outdated = any(answer.number <= (number or 0) for number in closed)
            return await ask(proves=True) if is_outdated else answer
    except TimeoutError:
        return rules.unverified(who, "its coordinator does not answer")
    except Refused as error:
        is_final = error.refusal.kind in (ErrorCode.STALE_PRODUCER, ErrorCode.INVALID)
        return error.refusal if is_final else rules.unverified(who, str(error))


async def commit_offsets(
    leader: PchannelLeader,
    who: Holder,
    group: str,
    offsets: Mapping[int, Committed],
    answer: Verified | Refusal | None,
) -> None:
    """Write a group's pending offsets without awaiting first, and wait until they are durable."""
    sequencer = leader.sequencer
    number = rules.number_of_write(sequencer.fold, group, who, answer, sequencer.monotonic_us)
    if isinstance(number, Refusal):
        await leader.settled()
        raise Refused(number)
    for part in _pending(who.producer, offsets):
        record = TxnOffsets(
            group=group,
            transactional_id=who.transactional_id,
            producer=who.producer,
            epoch=who.epoch,
            number=number,
            offsets=part,
        )
        leader.write_record(record)
    hurry_if_spanning(leader, [who.transactional_id])
    await leader.settled()


def _pending(
    producer: int, offsets: Mapping[int, Committed]
) -> Iterator[tuple[PendingOffset, ...]]:
    pending = (
        PendingOffset(producer, vcid, offset.offset, offset.leader_epoch, offset.metadata)
        for vcid, offset in offsets.items()
    )
    return in_parts(pending, lambda offset: OFFSET_BYTES + len(offset.metadata.encode()))


async def write_markers(leader: PchannelLeader, peers: Peers, request: WriteTxnMarkers) -> None:
    """Have the markers written by this log, and by the children that got its partitions [C209]."""
    fold = leader.sequencer.fold
    if not fold.ceded:
        await _write_own_markers(leader, request)
        return
    by_log: dict[str, list[int]] = {leader.name: []} if request.groups else {}
    for vcid in request.vcids:
        by_log.setdefault(fold.child_for(vcid) or leader.name, []).append(vcid)

    async def write_in(log: str) -> None:
        part = replace(request, pchannel=log, vcids=by_log[log])
        if log == leader.name:
            await _write_own_markers(leader, part)
            return
        # The coordinator repeats its request, so attempts without a limit would pile up.
        try:
            async with asyncio.timeout(LAST_TIMEOUT_MS / 1000):
                await peers.ask(log, replace(part, groups=()))
        except TimeoutError:
            text = f"{log} has not confirmed the markers of a transaction; send them again"
            raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text)) from None

    await in_waves(write_in, list(by_log), ASKED_AT_ONCE)


async def _write_own_markers(leader: PchannelLeader, request: WriteTxnMarkers) -> None:
    """Write the markers that are missing, and wait until all of them are durable [C71]."""
    leader.check_serving()
    fold = leader.sequencer.fold
    is_unknown = any(not (vcid in fold.offsets or vcid in fold.deleted) for vcid in request.vcids)
    targets: Sequence[Target] = (*request.vcids, *request.groups)
    for target in targets:
        _mark(leader, target, request.producer, request.number, is_commit=request.is_commit)
    hurry(leader)
    # A replaced leader does not know the channels that were created since [C7].
    await (prove(leader) if is_unknown else leader.settled())


def mark_behind_decision(leader: PchannelLeader, row: TransactionalId) -> bool:
    """Sequence a transaction's markers in its coordinator's log, and return whether all are [C343].

    The decision need not be durable, so nothing here may reach another leader.
    """
    if not rules.holds_all(leader.sequencer.fold, leader.name, row.participants):
        return False
    try:
        for participant in row.participants:
            _mark(leader, participant.target, row.opened_by[0], row.number, is_commit=row.is_commit)
    except Refused:
        return False
    return True


def _mark(
    leader: PchannelLeader, target: Target, producer: int, number: int, *, is_commit: bool
) -> bool:
    marker = rules.marker_for(leader.sequencer.fold, target, producer, number, is_commit=is_commit)
    tables = leader.key_tables
    if isinstance(marker, Marker) and isinstance(target, int) and target in tables.by_vcid:
        table = tables.current(target)
        seq = leader.write_record(marker, vcid=target).seq
        tables.tell(RecentKeys.note_marker, table, seq, marker)
    elif marker is not None:
        leader.write_record(marker, vcid=0 if isinstance(target, str) else target)
    return marker is not None


async def abort_hanging(leader: PchannelLeader, peers: Peers) -> None:
    """Abort the open transactions that their coordinators will never end [C74]."""
    young = leader.sequencer.next_tick - YOUNG_US
    suspects: dict[tuple[str, int, int], list[Target]] = {}
    for target, txns in leader.sequencer.fold.open_txns.items():
        for txn in txns:
            if txn.tick <= young:
                key = txn.transactional_id, txn.producer, txn.number
                suspects.setdefault(key, []).append(target)

    async def examine(key: tuple[str, int, int]) -> None:
        name, producer, number = key
        # The next round asks again.
        with suppress(Refused, TimeoutError):
            async with asyncio.timeout(ASK_TIMEOUT_S):
                home = await peers.home_of(name)
                find = FindTxn(
                    pchannel=home, transactional_id=name, producer=producer, number=number
                )
                if (await peers.ask(home, find)).is_unfinished:
                    return
            marked = [
                _mark(leader, suspect, producer, number, is_commit=False)
                for suspect in suspects[key]
            ]
            if any(marked):
                _log.warning(
                    "%s aborts a transaction of %r that its coordinator does not know, "
                    "as happens after a restore", leader.name, name,
                )  # fmt: skip

    await in_waves(examine, list(suspects), ASKED_AT_ONCE)


async def abort(leader: PchannelLeader, peers: Peers, vcid: int, txn: OpenTxn) -> None:
    """Have the coordinator abort a transaction that is open in a channel, as an operator wishes."""
    name, producer, number = txn.transactional_id, txn.producer, txn.number
    try:
        async with asyncio.timeout(ASK_TIMEOUT_S):
            home = await peers.home_of(name)
            find = FindTxn(
                pchannel=home, transactional_id=name, producer=producer, number=number, aborts=True
            )
            # Unless it was hanging, its marker is here by now and this writes nothing [C74].
            if not (await peers.ask(home, find)).is_unfinished:
                _mark(leader, vcid, producer, number, is_commit=False)
    except TimeoutError:
        text = f"the coordinator of {name!r} does not answer; try again"
        raise Refused(Refusal(kind=ErrorCode.UNKNOWN, message=text)) from None
    fold = leader.sequencer.fold
    is_open = fold.open_txns.of(vcid, producer) == txn
    is_aborted = (vcid, producer, number) in fold.aborted_txns
    await leader.settled()
    if is_open:
        raise Refused(concurrent(Holder(name)))
    if not is_aborted:
        text = f"the transaction of {name!r} has ended before it could be aborted"
        raise Refused(Refusal(kind=ErrorCode.INVALID, message=text, reason=BAD_STATE))
