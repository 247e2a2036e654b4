"""The writer's part of the quorum model."""

from collections.abc import Iterator
from typing import NamedTuple

from tests.kit.model.checker import Broken
from tests.kit.model.quorum.manifest import WRITER, Manifests
from tests.kit.model.quorum.node import Nodes
from tests.kit.model.quorum.rules import Rules, Setup
from tests.kit.model.quorum.state import Member, World

from woodpecker.log.rules.ids import NO_BLOCK, State
from woodpecker.log.rules.quorum_append import (
    Acked,
    Event,
    Fail,
    Judge,
    Judged,
    Lost,
    Pipeline,
    Stopped,
    Submit,
)
from woodpecker.log.rules.segment_copy import CopyVerdict

STOPPED = (CopyVerdict.FENCED, CopyVerdict.GONE)
LOST = (CopyVerdict.FOREIGN, CopyVerdict.RETIRED)


class Link(NamedTuple):
    """What the writer may hear from one replica.

    ``verdicts`` holds the replica's response to each block if that block were sent now.
    """

    told: int
    acked: int
    is_lost: bool
    verdicts: tuple[CopyVerdict, ...]


Links = tuple[Link, ...]
Change = tuple[int, bool] | None
"""(acked, is_lost) of a member after a move; None: the writer has ended, nothing counts any more."""
Step = tuple[tuple[object, ...], World, tuple[Change, ...]]
"""Move, world after it, and what it changes for each member."""


class WriterMoves:
    """Generates the writer's moves: submit, hear from a replica, read the manifest and close."""

    def __init__(self, setup: Setup, rules: Rules, manifests: Manifests, nodes: Nodes) -> None:
        self._setup = setup
        self._rules = rules
        self._manifests = manifests
        self._nodes = nodes

    def link(self, member: Member) -> Link:
        """What the writer can hear of a member."""
        blocks = range(self._setup.blocks)
        verdicts = tuple(self._nodes.asked(member.node, number).verdict for number in blocks)
        return Link(member.told, member.acked, member.is_lost, verdicts)

    def alone(self, world: World) -> Iterator[tuple[tuple[object, ...], World]]:
        """Moves in which it hears nobody."""
        rules = self._rules
        closing, number = world.closing, world.sent + 1
        is_sending = closing is None or rules.sends_after_choosing_end
        if is_sending and not world.has_ended and number < self._setup.blocks:
            after, _ = rules.step(self._pipeline(world, ()), Submit(number=number))
            yield ("submit", number), world._replace(sent=after.sent)
        if self._setup.closes and not world.has_ended and closing is None:
            end = rules.end_of_live_close(self._pipeline(world, ()))
            if end is not None:
                yield ("choose end", end), world._replace(closing=end)
        if closing is not None:
            manifest = self._manifests.close(world.manifest, WRITER, closing)
            if manifest is not None:
                yield ("live close", closing), world._replace(manifest=manifest)

    def counting(self, world: World, links: Links) -> Iterator[Step]:
        """Moves in which it hears a member."""
        if world.sent == NO_BLOCK:
            return
        for index, link in enumerate(links):
            for number in range(link.acked + 1, link.told + 1):
                move = (index, "hears ack", number)
                yield self._stepped(world, links, move, Acked(member=index, number=number))
            heard = link.verdicts[: world.sent + 1]
            if CopyVerdict.MISMATCH in heard:
                raise Broken("a member contradicts its writer", move=(index, "mismatch"))
            if link.is_lost:
                continue
            if any(verdict in LOST for verdict in heard):
                yield self._stepped(
                    world, links, (index, "hears lost"), Lost(member=index, has_forgotten=True)
                )
            if any(verdict in STOPPED for verdict in heard):
                yield self._stepped(world, links, (index, "hears fenced"), Stopped(member=index))

    def _stepped(self, world: World, links: Links, move: tuple[object, ...], event: Event) -> Step:
        pipeline, effects = self._rules.step(self._pipeline(world, links), event)
        for effect in effects:
            if isinstance(effect, Judge):  # the manifest is read, linearizably, after the answer
                pipeline, effects = self._rules.step(pipeline, self._judged(world, effect.member))
        self._check_known_copies(world, links, event, pipeline)
        is_owner = self._manifests.fate(world.manifest).owner == WRITER.token
        if is_owner and any(isinstance(e, Fail) and e.fenced for e in effects):
            raise Broken("the writer ends as fenced, although it still owns the log", move=move)
        known = [e.not_written_from for e in effects if isinstance(e, Fail)]
        after = world._replace(lac=pipeline.lac, has_ended=pipeline.has_ended)
        if known and known[0] is not None:
            after = after._replace(not_written=known[0])
        if pipeline.has_ended:
            return move, after, (None,) * len(links)
        changes = tuple((a, i in pipeline.lost) for i, a in enumerate(pipeline.acked))
        return move, after, changes

    def _check_known_copies(
        self, world: World, links: Links, event: Event, pipeline: Pipeline
    ) -> None:
        """What is acknowledged is on A disks, as far as the writer can know."""
        if not self._setup.checks_copies or not isinstance(event, Acked):
            return
        known = sum(link.told >= pipeline.lac and not link.is_lost for link in links)
        if pipeline.lac > world.lac and known < self._setup.acks:
            raise Broken(
                f"block {pipeline.lac} is acknowledged, and only {known} members are known to have it",
                move=(event.member, "hears ack", event.number),
            )

    def _judged(self, world: World, member: int) -> Judged:
        fate = self._manifests.fate(world.manifest)
        mine = fate.owner == WRITER.token
        if self._setup.old_writer:
            mine = mine and fate.state is State.OPEN
        end = fate.end if fate.state is not None else None
        return Judged(member=member, state=fate.state, mine=mine, end_block=end)

    def _pipeline(self, world: World, links: Links) -> Pipeline:
        return Pipeline(
            acks=self._setup.acks,
            acked=tuple(link.acked for link in links),
            lost=frozenset(i for i, link in enumerate(links) if link.is_lost),
            sent=world.sent,
            lac=world.lac,
            has_ended=world.has_ended,
        )
