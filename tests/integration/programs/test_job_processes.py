"""``run(processes=N)`` with real processes that crash, hang and lose their worker."""

from __future__ import annotations

import asyncio
import json
import multiprocessing
import os
import signal
import sys
import types
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import suppress

import pytest
from tests.processes import SRC, clean_env, running
from tests.unit.streaming.client.test_running_jobs import in_real_time, run_for
from tests.unit.streaming.client.test_shared import fill, worker

import woodpecker as wp

WORKER = "tests.integration.programs.process_worker"
AS_MACOS = SRC.parent / "tests/portable/as_macos"


def start(folder, payloads, paths=(), **options):
    argv = [sys.executable, "-m", WORKER, payloads, json.dumps(options)]
    env = clean_env(PYTHONPATH=os.pathsep.join(map(str, (*paths, SRC, SRC.parent))))
    return running(argv, cwd=folder, env=env, text=True, start_new_session=True)


def finish(process):
    """Return the jobs that began, and the summary. The pipe ends with the last descendant."""
    *lines, summary = process.communicate(timeout=60)[0].splitlines()
    assert process.returncode == 0
    return [line.split()[:2] for line in lines], json.loads(summary)


def wait_for_line(process, start):
    assert any(line.startswith(start) for line in iter(process.stdout.readline, ""))


@pytest.mark.parametrize("system", ["own", pytest.param("macos", marks=pytest.mark.slow)])
def test_a_crash_costs_only_its_own_job_a_delivery(tmp_path, system):
    payloads = "good crash good exit raise coroutine" + " good" * 20
    with start(tmp_path, payloads, [AS_MACOS] * (system == "macos"), processes=2) as process:
        began, summary = finish(process)
    assert sorted(began) == sorted([what, "1"] for what in payloads.split())
    reasons = {what: reason.split(": ", 1)[1] for what, reason in summary["dead"].items()}
    assert reasons.pop("raise").endswith("Unpicklable: no currency")
    assert reasons == {
        "crash": "the job's process exited with code 137",
        "exit": "the job's process exited with code 3",
        "coroutine": "TimeoutError",
    }


def test_the_time_limit_kills_a_job_and_the_programs_that_it_has_started(tmp_path):
    with start(tmp_path, "hang good", processes=1, timeout_s=1) as process:
        began, summary = finish(process)
    assert summary["dead"]["hang"].endswith("the job took longer than timeout_s=1")
    assert ["good", "1"] in began


@pytest.mark.parametrize("victim", ["worker", pytest.param("group", marks=pytest.mark.slow)])
def test_nothing_outlives_a_killed_worker(tmp_path, victim):
    with start(tmp_path, "hang", processes=1) as process:
        wait_for_line(process, "asleep")
        (os.kill if victim == "worker" else os.killpg)(process.pid, signal.SIGKILL)
        assert process.communicate(timeout=60)[0] == ""


def test_ctrl_c_kills_the_jobs(tmp_path):
    with start(tmp_path, "hang", processes=1) as process:
        wait_for_line(process, "asleep")
        os.killpg(process.pid, signal.SIGINT)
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
