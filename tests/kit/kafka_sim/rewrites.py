"""Kills leaders in the middle of their purges, joins and compactions."""

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from tests.kit.sim.nemesis import Nemesis
from tests.kit.stream_sim.town import Town

from woodpecker.streaming.node.archive.compactor import Output
from woodpecker.streaming.node.archive.joining import Join
from woodpecker.streaming.node.archive.purging import Purges
from woodpecker.streaming.node.leader import PchannelLeader
from woodpecker.testing.sim.weather import Fault

# Each of these methods writes an object, and then sequences the records that name it.
REWRITES = {"purge": (Purges, "purge"), "join": (Join, "run"), "compaction": (Output, "flush")}
WRITING, RECORDING = "before its record", "with its record in flight"
KILLS = tuple(f"{kind} killed {moment}" for kind in REWRITES for moment in (WRITING, RECORDING))
KILLED_SHARE, MOST_REQUESTS = 0.6, 3

Rewrite = Callable[..., Awaitable[Any]]


@contextmanager
def killing_rewrites(town: Town, nemesis: Nemesis) -> Iterator[None]:
    """Count the rewrites, and aim kills at them. A takeover takes seconds, so the kinds take turns."""
    rng, aimed = random.Random(f"{town.seed} rewrites"), Counter[str]()

    def watched(kind: str, rewrite: Rewrite) -> Rewrite:
        async def run(worker: Any, *args: Any) -> Any:
            leader: PchannelLeader = worker._leader
            machine = next((at for at, one in town.leaders() if one is leader), None)
            town.coverage[f"{kind} begun"] += 1
            is_due = aimed[kind] <= min(aimed[one] for one in REWRITES)
            if machine is None or not is_due or rng.random() > KILLED_SHARE:
                return await rewrite(worker, *args)
            aimed[kind] += 1
            is_over, end = False, 0

            def count() -> None:
                if not is_over or leader.sequencer.acked < end:
                    town.coverage[f"{kind} killed {RECORDING if is_over else WRITING}"] += 1

            def kill_after(requests: int) -> None:
                nemesis.ambush(machine, requests, Fault.KILLED_AT_REQUEST, then=count)

            if rng.random() < 0.5:
                kill_after(rng.randrange(MOST_REQUESTS))
            result = await rewrite(worker, *args)
            is_over, end = True, leader.sequencer.fold.next_seq
            kill_after(0)
            return result

        return run

    with ExitStack() as stack:
        for kind, (place, name) in REWRITES.items():
            stack.enter_context(patch.object(place, name, watched(kind, getattr(place, name))))
        yield
