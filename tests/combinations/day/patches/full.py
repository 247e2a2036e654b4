"""Makes all work of a server's clients wait in the scheduler's queues, as beside a crowd."""

from woodpecker.base.runtime.scheduler import Scheduler

Scheduler.has_room = property(lambda _: False, lambda *_: None)
