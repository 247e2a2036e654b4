"""The application that each worker of the web server runs, on a ``Standalone`` of its own."""

import asyncio
import os
import time
from contextlib import asynccontextmanager

from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

import woodpecker as wp
from woodpecker.streaming import Standalone

CHANNELS = ("orders", "jobs", "counter")
READ_COUNT = 10

# With --preload, this runs before the fork.
store = wp.connect(os.environ["WEB_STORE"])


def note(event, subject="-"):
    """Append to the journal of all workers. One small write is whole, also after a kill."""
    with open(os.environ["WEB_JOURNAL"], "a") as journal:
        journal.write(f"{event} {subject} {os.getpid()} {time.monotonic()}\n")


async def work(job):
    await asyncio.sleep(0.1)
    note("worked", job.payload.decode())


@asynccontextmanager
async def lifespan(_):
    async with store, Standalone(store) as service, service.connect() as client:
        channels = {name: await client.create_channel(name, exist_ok=True) for name in CHANNELS}
        async with (
            channels["orders"].producer() as orders,
            channels["jobs"].producer() as jobs,
            channels["counter"].producer() as counter,
            channels["jobs"].subscribe("work", shared=True) as queue,
            asyncio.TaskGroup() as tasks,
        ):
            tasks.create_task(queue.run(work, concurrency=4))
            note("started")
            producers = {"orders": orders, "jobs": jobs, "counter": counter}
            yield {"service": service, "channels": channels, "producers": producers}
            queue.stop()
    note("ended")


async def host(state, _):
    return state.service.host_pid


async def write(state, query):
    await state.producers[query["channel"]].send(query["id"].encode())
    return os.getpid()


async def read(state, query):
    """Follow the tail until enough orders have come."""
    found = []
    async with state.channels["orders"].consume(query["start"]) as messages:
        while len(found) < READ_COUNT:
            found.append(await anext(messages))
    return [one.payload.decode() for one in found], found[-1].position.after().to_string()


async def increment(state, query):
    """Return whether the counter was raised."""
    since = await state.channels["counter"].read_point()
    last = await state.channels["counter"].last(1)
    value = int(last[0].payload.split()[0]) if last else 0
    payload = f"{value + 1} {query['id']}".encode()
    try:
        await state.producers["counter"].send(payload, unchanged_since=since)
    except wp.Conflict:
        return False
    return True


def route(function):
    async def serve(request):
        note("began", request.query_params["id"])
        return JSONResponse(await function(request.state, request.query_params))

    return Route(f"/{function.__name__}", serve, methods=["POST"])


app = Starlette(lifespan=lifespan, routes=[*map(route, (host, write, read, increment))])
