"""Asks the replicas of an open segment about their copies, without fencing them.

The questions are those of a listing, which nodes of older versions answer too.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.waves import together
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.log.formats.messages import Advance, Append, ListSegments, Status
from woodpecker.log.rpc.base import Answer, Link
from woodpecker.log.rules import silent_writers as rules
from woodpecker.log.rules.journal_proofs import proves
from woodpecker.log.rules.segment_copy import Target
from woodpecker.log.rules.silent_writers import Report
from woodpecker.log.segments.quorum.copies import Copies
from woodpecker.log.segments.quorum.links import Peer

REPORT_MS = 2_000
PROOF_MS = 250  # after this time, reading the manifest is the faster proof
# The pauses after which a reader asks again, while a block is on its way to further replicas.
CONFIRM_PAUSES_MS = (10, 100, 500)
PASS_ON_BYTES = 256 << 10  # per request, as a node does this for many segments at once


class _Row(msgspec.Struct, frozen=True):
    """One row of the response to ``ListSegments``."""

    log_id: str
    segment_id: int
    epoch: int
    incarnation: str
    synced: int
    lac: int
    end: int | None
    fence: dict[str, object] | None
    is_unsure: bool


async def report_of(peer: Peer, target: Target) -> Report | None:
    """Ask one replica about its copy. Return None if it gives no valid answer in time."""
    try:
        link = await peer.reach()
        return _report(link, target, await link.send(_question(target), timeout_ms=REPORT_MS))
    except WoodpeckerError:
        return None


async def are_unfenced(acks: int, links: Sequence[tuple[Link, Target]]) -> bool:
    """Ask these replicas, and return as soon as their answers are a proof, or cannot be [C820]."""
    answers = asyncio.Queue[Report | None]()

    def told(link: Link, target: Target, outcome: Answer | WoodpeckerError) -> None:
        answers.put_nowait(_report(link, target, outcome) if isinstance(outcome, Answer) else None)

    for link, target in links:
        link.call(_question(target), timeout_ms=PROOF_MS, told=partial(told, link, target))
    reports: list[Report] = []
    for _ in links:
        if (report := await answers.get()) is not None:
            reports.append(report)
        if proves(acks, reports):
            return True
    return False


def _question(target: Target) -> ListSegments:
    return ListSegments(target.log_id, target.segment_id, 1, one_log=True)


def _report(link: Link, target: Target, answer: Answer) -> Report | None:
    """Interpret an answer. ``link`` is the one that it came on, which names the incarnation."""
    if not isinstance(reply := answer.message, Status):
        return None
    try:
        rows = msgspec.json.decode(reply.text, type=list[_Row])
    except msgspec.DecodeError:
        return None
    is_same_disk = link.welcome.incarnation == target.incarnation
    if not rows or (rows[0].log_id, rows[0].segment_id) != (target.log_id, target.segment_id):
        return Report(is_fenced=reply.floor > target.segment_id, is_complete=is_same_disk)
    row = rows[0]
    if (row.epoch, row.incarnation) != (target.epoch, target.incarnation):
        return Report(is_complete=False)
    return Report(
        synced=row.synced,
        lac=row.lac,
        is_fenced=row.fence is not None or row.end is not None,
        is_complete=is_same_disk and not row.is_unsure,
    )


async def confirm_stored(copies: Copies) -> bool:
    """Advance the LAC in place of a silent writer, and pass its blocks on [L56] [L57].

    Returns whether all replicas that still exist have answered, and nothing was left to do.
    """
    indexes = range(len(copies.peers))
    answers = await together(lambda i: report_of(copies.peers[i], copies.targets[i]), indexes)
    reports = {index: report for index, report in enumerate(answers) if report is not None}
    has_told = _tell(copies, reports)
    if lagging := rules.lagging(reports):
        await together(partial(_pass_on, copies, reports), lagging)
        _tell(copies, reports)
    is_heard = all(index in reports or copies.peers[index].is_gone for index in indexes)
    return is_heard and not has_told and not lagging


async def confirm_acknowledged(copies: Copies, runtime: Runtime) -> tuple[int, int]:
    """Make all that was acknowledged visible [L1020].

    Returns: a replica that has it, and the block that the replica must now show.
    Raises: Unavailable: too few replicas respond, or too few unfenced ones hold the last block.
    """
    members, acks, goal = len(copies.peers), copies.ensemble.acks, None
    reports: dict[int, Report] = {}

    async def ask(index: int) -> None:
        if (report := await report_of(copies.peers[index], copies.targets[index])) is not None:
            reports[index] = report

    for pause_ms in (*CONFIRM_PAUSES_MS, 0):
        async with Scope(runtime) as scope:
            asking = [scope.task(ask(index), "ask a replica") for index in range(members)]
            # A silent replica delays nobody if the others agree.
            for answer in asyncio.as_completed(asking):
                await answer
                bound = rules.acknowledged_at_most(members, acks, reports)
                goal = min((limit for limit in (goal, bound) if limit is not None), default=None)
                if goal is None:
                    continue
                fullest = max(reports, key=lambda index: reports[index].synced)
                if goal <= min(rules.confirmed_by(acks, reports), reports[fullest].synced):
                    _tell(copies, reports)
                    return fullest, goal
        if goal is None:
            raise Unavailable(f"{copies}: only {len(reports)} of its {members} replicas respond")
        await runtime.sleep_ms(pause_ms)
    raise Unavailable(f"{copies}: its last block may be acknowledged, but cannot be confirmed")


def _tell(copies: Copies, reports: dict[int, Report]) -> bool:
    """Send the LAC to the replicas that would show more with it. Return whether there were any."""
    lac = rules.confirmed_by(copies.ensemble.acks, reports)
    behind = [index for index, report in reports.items() if report.lac < min(lac, report.synced)]
    for index in behind:
        if (link := copies.peers[index].link) is not None:
            link.post(Advance(target=copies.targets[index], lac=lac))
            reports[index] = replace(reports[index], lac=lac)
    return bool(behind)


async def _pass_on(copies: Copies, reports: dict[int, Report], index: int) -> None:
    """Send one replica the blocks that it lacks, from any replica that can read them."""
    request = Append(target=copies.targets[index], name=copies.ref.name)
    for source in sorted(reports, key=lambda other: -reports[other].synced):
        last = reports[source].synced
        with suppress(WoodpeckerError):
            while (first := reports[index].synced + 1) <= last:
                blocks = await copies.read(source, first, limit=last, max_bytes=PASS_ON_BYTES)
                if not blocks:
                    raise Unavailable(f"{copies}: {copies.peers[source]} lacks block {first}")
                await together(lambda block: copies.ask(index, request, block.buffer), blocks)
                reports[index] = replace(reports[index], synced=blocks[-1].header.number)
