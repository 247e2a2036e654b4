"""A process of the load: ``process PLAN HISTORY [WORKER]``, where the plan is JSON.

SIGUSR1 ends its writers, and SIGTERM closes its readers. A worker only runs jobs and makes copies.
"""

import asyncio
import os
import signal
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec
from tests.kit.rig import native_clients as native
from tests.kit.rig.client import Client
from tests.kit.rig.history import History
from tests.kit.rig.plan import DEAD_LETTERS, JOBS, ORDERS, WRITERS, Plan

from woodpecker.app.streaming import connect
from woodpecker.streaming.client.client import StreamingClient

MOST_THREADS = 200
WRITES, READS, WORKS, FOLLOWS = "writes", "reads", "works", "follows"
Task = tuple[str, Callable[..., Any], list[tuple[Any, ...]]]
"""A role, a function, and the arguments of each of its calls."""


def _native_tasks(plan: Plan, name: str) -> Iterator[Task]:
    read = sorted({(topic,) for topic, _ in plan.readers(name)})
    if name in ("native", "compacted", "retention", "queue"):
        yield WRITES, native.produce, [(topic,) for topic in WRITERS[name]]
    match name:
        case "native transactions":
            yield WRITES, native.transact, [(ORDERS, n) for n in range(plan.partitions)]
        case "subscription":
            yield READS, native.subscribe, [*read]
        case "followers":
            yield FOLLOWS, native.follow, [*read]
        case "queue":
            yield WORKS, native.work, [(JOBS,)]
            yield FOLLOWS, native.read_dead_letters, [(DEAD_LETTERS,)] if plan.has_bad_jobs else []


def _kafka_tasks(plan: Plan, name: str, worker: str) -> Iterator[Task]:
    from tests.kit.rig import kafka_clients as kafka

    match name:
        case "kafka":
            yield (
                WRITES,
                kafka.produce,
                [(ORDERS, n, plan.producers) for n in range(plan.producers)],
            )
        case "compacted" | "retention" | "acks=1":
            yield WRITES, kafka.produce, [(topic,) for topic in WRITERS[name]]
        case "transactions":
            yield WRITES, kafka.transact, [(log,) for log in range(plan.logs)]
        case "offsets":
            yield WRITES, kafka.commit_offsets, [()]
        case "topics":
            yield WRITES, kafka.create_and_delete, [()]
        case "groups":
            yield READS, kafka.consume, [(group,) for _, group in plan.readers(name)]
        case "followers":
            yield FOLLOWS, kafka.follow, [({topic for topic, _ in plan.readers(name)},)]
        case "copies":
            yield WORKS, kafka.copy, [(worker or "copier",)]


async def _guarded(client: Client, work: Awaitable[None]) -> None:
    try:
        await work
    except Exception as error:  # noqa: BLE001  the history takes it to the run
        traceback.print_exc()
        client.history.note("error", client.name, repr(error))


async def _serve(plan: Plan, history: History, worker: str, service: StreamingClient) -> None:
    loop, ending, closing = asyncio.get_running_loop(), threading.Event(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(MOST_THREADS))
    loop.add_signal_handler(signal.SIGUSR1, ending.set)
    loop.add_signal_handler(signal.SIGTERM, closing.set)

    async def on_channel(function: Any, client: Client, topic: str, *more: object) -> None:
        await function(client, await service.open_channel(topic), *more)

    started: list[tuple[str, asyncio.Future[None]]] = []
    for name in plan.clients:
        client = Client(name, plan, history, ending, closing)
        tasks: list[tuple[Any, Task]] = [(on_channel, one) for one in _native_tasks(plan, name)]
        if plan.brokers:
            tasks += [(asyncio.to_thread, one) for one in _kafka_tasks(plan, name, worker)]
        for call, (role, function, calls) in tasks:
            if not plan.workers or (role == WORKS) == bool(worker):
                works = (_guarded(client, call(function, client, *one)) for one in calls)
                started += [(role, asyncio.ensure_future(work)) for work in works]
    if not worker:
        await asyncio.gather(*(task for role, task in started if role == WRITES))
        history.note("writers ended")
    await asyncio.to_thread(closing.wait)
    await asyncio.gather(*(task for role, task in started if role != FOLLOWS))


async def main(encoded: str, history: str, worker: str = "") -> None:
    plan = msgspec.json.decode(encoded, type=Plan)
    async with connect(plan.addresses, timeout_s=plan.patience_s, **plan.native) as service:
        await _serve(plan, History(history), worker, service)
        # The followers have nothing to store, and would only delay the exit.
        os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
