"""The pool of threads for blocking work."""

import asyncio
import threading

from woodpecker.base.runtime import threads
from woodpecker.base.runtime.threads import Threads


def test_work_that_arrives_while_the_last_thread_ends_is_done(monkeypatch):
    monkeypatch.setattr(threads, "_IDLE_S", 0.001)
    pool, done = Threads("test", 1), threading.Event()
    wait, late = pool._wait, [done.set]

    def put_after_giving_up():
        work = wait()
        if late:
            pool.put(late.pop())
        return work

    monkeypatch.setattr(pool, "_wait", put_after_giving_up)
    pool.put(lambda: None)
    assert done.wait(10)


async def test_a_job_that_arrives_as_a_thread_turns_idle_leaves_no_phantom_thread(monkeypatch):
    pool, done, wait = Threads("phantom", 1), threading.Event(), Threads._wait

    def put_and_wait(self):
        if not done.is_set():
            self.put(done.set)
        return wait(self)

    monkeypatch.setattr(threads, "_IDLE_S", 0.01)
    monkeypatch.setattr(Threads, "_wait", put_and_wait)
    thread = await pool.run(threading.current_thread)
    await asyncio.to_thread(thread.join)
    assert await asyncio.wait_for(pool.run(lambda: "ran"), 10) == "ran"
