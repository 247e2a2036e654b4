"""Bugs planted in the drivers of work queues (see ``tests.kit.sim.mutants``)."""

from collections.abc import Sequence
from typing import Any

from tests.kit.sim.mutants import Patches, mutant
from tests.kit.sim.plan import QUEUE

from woodpecker.streaming.core.queues import rules as queue_rules
from woodpecker.streaming.core.queues.keys import KeyOrder
from woodpecker.streaming.node.queues import dead_letters
from woodpecker.streaming.node.queues.queue import Queue


@mutant("a queue waits before an open transaction", QUEUE)
def queue_passes_open_transactions() -> Patches:
    return [(Queue, "_stable_end", lambda queue: queue.describe().end)]


@mutant("a rejected message is finished only after its dead letter", QUEUE)
def queue_loses_dead_letters() -> Patches:
    turn = dead_letters._turn

    async def drop(letters: Sequence[object]) -> list[None]:
        return [None] * len(letters)

    def without_sending(*args: Any) -> Any:
        return turn(args[0], args[1], args[2], drop)

    return [(dead_letters, "_turn", without_sending)]


@mutant("a timer ends the locks and delays that are over", QUEUE)
def queue_has_no_timer() -> Patches:
    return [(Queue, "_set_timer", lambda _: None)]


@mutant("a key's next message waits for the previous one", QUEUE)
def queue_ignores_keys() -> Patches:
    return [(KeyOrder, "is_blocked", lambda *_: False)]


@mutant("a job is given up only for its own failures", QUEUE)
def queue_blames_every_lost_job() -> Patches:
    return [(queue_rules, "is_to_blame", lambda *_: True)]
