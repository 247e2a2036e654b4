"""The pool of threads for blocking work."""

import threading

from woodpecker.runtime import threads
from woodpecker.runtime.threads import Threads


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
