"""``run(processes=N)`` on every system, with jobs that crash, hang and lose their worker."""

import json
import os
import sys

import pytest
from tests.processes import SRC, clean_env, running

WORKER = "tests.integration.programs.process_worker"


def start(folder, payloads, **options):
    argv = [sys.executable, "-m", WORKER, payloads, json.dumps(options)]
    # The inherited path may imitate macOS.
    paths = [*filter(None, [os.environ.get("PYTHONPATH")]), str(SRC), str(SRC.parent)]
    env = clean_env(PYTHONPATH=os.pathsep.join(paths))
    return running(argv, cwd=folder, env=env, text=True, start_new_session=True)


def finish(process):
    """Return the jobs that began, and the summary. The pipe ends with the last descendant."""
    *lines, summary = process.communicate(timeout=60)[0].splitlines()
    assert process.returncode == 0
    return [line.split()[:2] for line in lines], json.loads(summary)


def wait_for_line(process, start):
    assert any(line.startswith(start) for line in iter(process.stdout.readline, ""))


def test_a_crash_costs_only_its_own_job_a_delivery(tmp_path):
    payloads = "good crash good exit raise coroutine" + " good" * 20
    with start(tmp_path, payloads, processes=2) as process:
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


def test_nothing_outlives_a_killed_worker(tmp_path):
    with start(tmp_path, "hang", processes=1) as process:
        wait_for_line(process, "asleep")
        process.kill()
        assert process.communicate(timeout=60)[0] == ""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGTERM for a handler")
def test_a_stop_ends_a_process_that_hangs_while_it_imports_the_program(tmp_path):
    (tmp_path / "hang-at-import").touch()
    with start(tmp_path, "good", processes=1) as process:
        wait_for_line(process, "importing")
        process.terminate()
        assert finish(process) == ([["stopping"]], {"dead": {}, "left": 1})
