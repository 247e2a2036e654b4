"""Replaces leaders that are still alive, and asks them what only their successors know."""

import asyncio
import random
from contextlib import suppress

from tests.kit.sim.nemesis import Nemesis
from tests.kit.stream_sim.town import SlotDialer, Town

from woodpecker.errors import OutcomeUnknown, Unavailable
from woodpecker.log.rules.ids import Kind
from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.core.refusals import Refused
from woodpecker.streaming.core.values import Position
from woodpecker.streaming.requests import GetReadPoint, Move
from woodpecker.testing.sim.weather import Fault

PATIENCE_MS = 100_000  # longer than any process is stopped


async def depose(town: Town, nemesis: Nemesis) -> None:
    """Stop leaders while they serve and their heirs while they open the log, until cancelled.

    Producers often die at the same moment, and leave their transactions to the next leader.
    """
    rng, dialer = random.Random(f"{town.seed} deposing"), SlotDialer(town, "world")
    while True:
        # Wait for progress, so that the last leader to be stopped has fallen behind.
        acknowledged = town.coverage["message acknowledged"]
        while town.coverage["message acknowledged"] == acknowledged:
            await asyncio.sleep(rng.uniform(0.5, 1.5))
        awake = [(at, one) for at, one in town.leaders() if not at.process.is_stopped]
        if not awake:
            continue
        machine, leader = rng.choice(awake)
        heir = f"n{rng.randrange(town.plan.members)}"
        if rng.random() < 0.7:
            nemesis.kill_all("p")
        if town.newest[heir] == machine.name:
            nemesis.ambush(machine, 0, Fault.STOPPED_LONG)
            continue
        if rng.random() < 0.7:
            opener = town.machines[town.newest[heir]]
            # If another process took its name, it would leave as soon as it woke.
            nemesis.ambush(opener, rng.randrange(2), Fault.STOPPED_AT_REQUEST, "get manifest")
        with suppress(Refused):
            move = Move(pchannel=leader.name, node=heir)
            await dialer.endpoint(town.addresses[-1]).call(move, timeout_ms=1_000)


async def ask_the_deposed(town: Town) -> None:
    """S10: act as a client with an outdated route to each leader that has fallen behind.

    A stopped leader finds the request waiting when it wakes, even if this task has ended by then.
    """
    asked: dict[tuple[str, str, int], asyncio.Task[None]] = {}
    while True:
        await asyncio.sleep(0.5)
        for machine, leader in town.leaders():
            for vcid, channel in leader.sequencer.fold.vchannels.items():
                book, key = town.books.get(channel.name), (machine.name, leader.name, leader.term)
                if book is not None and leader.position < book.top and key not in asked:
                    town.coverage["replaced leader asked"] += 1
                    request = GetReadPoint(pchannel=leader.name, vcid=vcid)
                    asked[key] = asyncio.create_task(_ask(town, machine.name, request, book.top))


async def ask_all_leaders(town: Town) -> None:
    """S10: keep asking every leader for a read point, which its journals may prove [C820]."""
    tops: dict[str, Position] = {}
    asked: dict[tuple[str, str], asyncio.Task[None]] = {}
    while True:
        await asyncio.sleep(0.5)
        leaders = [
            (at, one) for at, one in town.leaders() if LogSpace(one.writer).kind is Kind.QUORUM
        ]
        for _, leader in town.leaders():
            tops[leader.name] = max(leader.position, tops.get(leader.name, leader.position))
        for machine, leader in leaders:
            key, vcid = (machine.name, leader.name), min(leader.sequencer.fold.vchannels, default=0)
            # A stopped leader finds several requests waiting, of which the last needs the most.
            is_behind = leader.position < tops[leader.name]
            if vcid and (key not in asked or asked[key].done() or is_behind):
                request = GetReadPoint(pchannel=leader.name, vcid=vcid)
                needed = tops[leader.name]
                asked[key] = asyncio.create_task(_ask(town, machine.name, request, needed))


async def _ask(town: Town, address: str, request: GetReadPoint, needed: Position) -> None:
    with suppress(Refused, Unavailable, OutcomeUnknown):
        endpoint = SlotDialer(town, "world").endpoint(address)
        point = (await endpoint.call(request, timeout_ms=PATIENCE_MS)).position
        if point < needed:
            town.fail("S10", f"{address} gave the read point {point}, below {needed}")
