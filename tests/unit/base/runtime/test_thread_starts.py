"""While the system refuses threads, work waits or fails cleanly, and afterwards all works again."""

import asyncio
import os
import ssl
import threading
from functools import partial
from types import SimpleNamespace

import pytest
from tests.kit.servers.certificates import make_certificates

from woodpecker.base.runtime import thread_starts, threads
from woodpecker.base.runtime.file_pool import ThreadPool
from woodpecker.base.runtime.portal import Portal
from woodpecker.base.runtime.scheduler import Scheduler
from woodpecker.base.runtime.thread_starts import PatientExecutor, in_thread
from woodpecker.base.runtime.threads import Lane, Threads
from woodpecker.cli.common import serving
from woodpecker.errors import Unavailable
from woodpecker.kafka.connection.tls_stream import Handshakes, TlsStream
from woodpecker.log.disk.direct_file import DataFile
from woodpecker.log.journal.disk_writes import Write, Writer, ZeroAhead
from woodpecker.log.metadata.worker import DatabaseThread
from woodpecker.server.disk_metrics import DiskCollector
from woodpecker.server.http import HttpServer

PATIENCE_S = 10


@pytest.fixture
def limit(monkeypatch):
    """Refuse this test's threads while ``is_reached``, because root is exempt from a real limit."""
    state = SimpleNamespace(is_reached=True, refused=0)
    start, ours = threading.Thread.start, threading.current_thread()

    def start_or_refuse(thread):
        if state.is_reached and threading.current_thread() is ours:
            state.refused += 1
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_or_refuse)
    monkeypatch.setattr(threads, "RETRY_S", 0.001)
    monkeypatch.setattr(thread_starts, "RETRY_S", 0.001)
    return state


async def lift(limit):
    """End the limit after several tries have failed."""
    async with asyncio.timeout(PATIENCE_S):
        while limit.refused < 5:
            await asyncio.sleep(0.001)
    limit.is_reached = False


def in_executor(work):
    return asyncio.get_running_loop().run_in_executor(PatientExecutor(2), work)


@pytest.mark.parametrize(
    "run",
    [
        lambda work: Threads("test", 1).run(work),
        lambda work: Lane(Threads("test", 2)).start(work),
        in_thread,
        in_executor,
    ],
    ids=["pool", "lane", "in_thread", "executor"],
)
async def test_work_waits_for_its_thread_and_is_done_once(limit, caplog, run):
    done = []
    waiting = asyncio.ensure_future(run(lambda: done.append(1) or "result"))
    await lift(limit)
    assert await asyncio.wait_for(waiting, PATIENCE_S) == "result"
    await asyncio.get_running_loop().shutdown_default_executor()
    assert done == [1]
    assert caplog.text.count("refuses a new thread") == 1


@pytest.mark.parametrize("run", [in_thread, in_executor])
async def test_work_that_is_cancelled_while_it_waits_is_never_done(limit, run):
    done = []
    waiting = asyncio.ensure_future(run(lambda: done.append(1)))
    await lift(limit)
    waiting.cancel()
    await asyncio.gather(waiting, return_exceptions=True)
    with pytest.raises(ZeroDivisionError):
        await run(lambda: 1 / 0)
    await asyncio.get_running_loop().shutdown_default_executor()
    assert not done


async def test_a_pool_regains_all_its_threads(limit):
    pool, together = Threads("test", 3), threading.Barrier(3, timeout=PATIENCE_S)
    waiting = asyncio.gather(*(pool.run(together.wait) for _ in range(3)))
    await lift(limit)
    assert sorted(await waiting) == [0, 1, 2]
    pool.stop()


async def test_handshakes_continue(limit, tmp_path):
    files = make_certificates(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.server_certificate_file, files.server_key_file)
    trust, handshakes = ssl.create_default_context(cafile=files.ca_file), Handshakes(Scheduler())
    received = memoryview(bytearray(10_000))
    accept = partial(TlsStream, context, asyncio.BufferedProtocol, received, handshakes)

    async def connect():
        _, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=trust)
        writer.close()
        await writer.wait_closed()

    async with await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0) as server:
        await asyncio.wait_for(asyncio.gather(connect(), lift(limit)), PATIENCE_S)
        await asyncio.wait_for(connect(), PATIENCE_S)
    assert handshakes.queued == 0
    handshakes.thread.stop()


@pytest.mark.parametrize("make", [ThreadPool, lambda name: DatabaseThread(name, list)])
async def test_a_stores_first_call_fails_without_effect_and_the_next_works(limit, make):
    pool, done = make("test"), []
    with pytest.raises(Unavailable, match="limit on tasks"):
        await pool.run(lambda: done.append("refused"))
    limit.is_reached = False
    await asyncio.wait_for(pool.run(lambda: done.append("later")), PATIENCE_S)
    assert done == ["later"]
    pool.stop()


async def test_a_directory_makes_do_with_the_threads_that_it_has(limit):
    pool, limit.is_reached = ThreadPool("test"), False
    await pool.run(int)
    limit.is_reached = True
    assert await asyncio.gather(*(pool.run(int) for _ in range(3))) == [0, 0, 0]
    assert limit.refused
    await pool.close()


async def test_a_journal_writes_without_its_thread(limit, tmp_path):
    file, writer = DataFile.open(tmp_path / "f", os.O_RDWR | os.O_CREAT, direct=False), Writer()
    zeros, size = ZeroAhead(file, Threads("test", 1), 0), 1 << 18
    for number, limit.is_reached in enumerate((True, False)):
        write = Write(file, zeros, [memoryview(bytes([number]) * size)], number * size)
        await asyncio.wait_for(writer.put(write), PATIENCE_S)
    await writer.close()
    file.close()
    assert limit.refused
    assert (tmp_path / "f").read_bytes() == b"\0" * size + b"\1" * size


async def test_what_is_being_opened_says_what_to_do(limit):
    for make in (Portal, partial(HttpServer, ("127.0.0.1", 0), {})):
        with pytest.raises(Unavailable, match="limit on tasks"):
            make()


def test_a_scrape_leaves_out_the_disk(limit, tmp_path):
    collector = DiskCollector({"store": str(tmp_path)})
    assert not any(family.samples for family in collector.collect())


async def test_a_server_still_closes_and_has_its_time_limit(limit, monkeypatch):
    ended = asyncio.Event()
    monkeypatch.setattr(serving, "END_LIMIT_S", 0)
    monkeypatch.setattr(serving, "os", SimpleNamespace(_exit=lambda _: ended.set()))
    serving._end_for_sure()
    await asyncio.wait_for(ended.wait(), PATIENCE_S)
