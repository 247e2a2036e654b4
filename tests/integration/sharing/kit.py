"""Starts ``Standalone`` services in this process and in others."""

import asyncio
import json
import sys
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager
from pathlib import Path

from tests.processes import running_async

import woodpecker as wp
from woodpecker.streaming import Standalone

PARTY = Path(__file__).with_name("party.py")


@asynccontextmanager
async def party(url, env=None, **options):
    """Yield a process with a ``Standalone``. ``said`` returns its host's id once it has entered."""
    argv = [sys.executable, PARTY, url, json.dumps(options)]
    async with running_async(argv, stdin=PIPE, env=env) as process:
        yield process


@asynccontextmanager
async def host(url, **options):
    async with party(url, **options) as process:
        assert int(await said(process)) == process.pid
        yield process


async def said(process, order=""):
    process.stdin.write(f"{order}\n".encode())
    async with asyncio.timeout(100):
        return (await process.stdout.readline()).decode()


@asynccontextmanager
async def here(url, **options):
    async with wp.connect(url) as store, Standalone(store, **options) as service:
        yield service


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.01)


async def payloads_of(channel):
    return [message.payload for message in await channel.last(10_000)]


async def send(channel, payload, **options):
    async with channel.producer() as producer:
        return await producer.send(payload, **options)
