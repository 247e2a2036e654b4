"""``run(processes=N)`` with signals and broken pools. ``tests/compatibility/portable`` has the crashes."""

import asyncio
import multiprocessing
import os
import signal
import sys
import types
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import suppress

import pytest
from tests.compatibility.portable.test_workers import finish, start, wait_for_line
from tests.unit.streaming.client.test_running_jobs import in_real_time, run_for
from tests.unit.streaming.client.test_shared import fill, worker

import woodpecker as wp


@pytest.mark.parametrize("name", ["SIGINT", "SIGKILL"])
def test_a_signal_to_the_workers_group_kills_the_jobs(tmp_path, name):
    with start(tmp_path, "hang", processes=1) as process:
        wait_for_line(process, "asleep")
        os.killpg(process.pid, signal.Signals[name])
        assert process.communicate(timeout=60)[0] == ""


def test_sigterm_to_all_processes_lets_the_running_job_finish(tmp_path):
    with start(tmp_path, "wait good", processes=1) as process:
        child = int(process.stdout.readline().split()[-1])
        os.kill(child, signal.SIGTERM)
        process.terminate()
        wait_for_line(process, "stopping")
        (tmp_path / "continue").touch()
        assert finish(process) == ([], {"dead": {}, "left": 1})


async def until_done(channel):
    while (await channel.lag("w")).messages:
        await asyncio.sleep(0.02)


async def test_a_process_that_dies_while_idle_costs_no_delivery(caplog):
    async with in_real_time(1) as (channel, jobs), asyncio.timeout(60):
        work = asyncio.create_task(jobs.run(id, processes=1))
        await until_done(channel)
        (child,) = multiprocessing.active_children()
        child.kill()
        child.join()
        await fill(channel, 1, first=1)
        await until_done(channel)
        jobs.stop()
        await work
    assert "failed" not in caplog.text


async def test_a_function_that_a_new_process_cannot_load_is_refused(monkeypatch):
    notebook = types.ModuleType("notebook_cell")
    exec("def job(message): pass", vars(notebook))
    monkeypatch.setitem(sys.modules, notebook.__name__, notebook)
    async with in_real_time(1) as (channel, jobs):
        with pytest.raises(wp.InvalidRequest, match=r"No module named .* top level"):
            await jobs.run(notebook.job, processes=1)
        await jobs.close()
        async with worker(channel) as others:
            assert (await anext(others)).delivery_count == 1
    assert not multiprocessing.active_children()


async def test_a_process_pool_of_the_program_that_breaks_gives_up_no_good_job():
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:

        def job(message):
            pool.submit(os._exit if message.payload == b"0" else abs, 137).result()

        async with in_real_time(20) as (channel, jobs):
            await channel.alter_queue("w", max_deliveries=1)
            with suppress(BrokenExecutor):
                await run_for(10, jobs, job)
            await jobs.close()
            assert (await channel.lag("w")).messages >= 19
