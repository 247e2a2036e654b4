"""Which of the ``Standalone`` objects of a store runs its service, and with which options.

Whoever holds the lock of their rendezvous is the host, and the others are its guests. A host
that is silent keeps its role, because only its death or its leaving frees the lock. The fences of
the logs keep the data safe whatever is decided here.
"""

from enum import StrEnum

from woodpecker.base.lazy_dataclasses import dataclass


class Step(StrEnum):
    """What a process does next."""

    HOST = "host"
    JOIN = "join"
    WAIT = "wait"
    GIVE_UP = "give up"


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """The options that a process asks for, or those with which the host ``pid`` runs the service."""

    pid: int = 0
    mode: str | None = None
    kafka_port: int | None = None


def next_step(*, has_lock: bool, is_greeted: bool, is_late: bool, has_entered: bool) -> Step:
    """Decide a process's role. One that has entered never gives up, because its clients need it."""
    if has_lock:
        return Step.HOST
    if is_greeted:
        return Step.JOIN
    return Step.GIVE_UP if is_late and not has_entered else Step.WAIT


def disagreement(own: Terms, running: Terms) -> str:
    """Name the option for which a newcomer cannot join the host, or return ""."""
    if own.mode not in (None, running.mode):
        return f"mode={own.mode!r}, but {_runs(running)} mode={running.mode!r}"
    takes_any = own.kafka_port == 0 and running.kafka_port is not None
    if own.kafka_port not in (None, running.kafka_port) and not takes_any:
        return f"kafka_port={own.kafka_port}, but {_runs(running)} kafka_port={running.kafka_port}"
    return ""


def inherited(own: Terms, before: Terms | None) -> Terms:
    """Return a new host's terms. What it has left open stays as the previous host had it."""
    if before is None:
        return own
    port = own.kafka_port or before.kafka_port or own.kafka_port
    return Terms(pid=own.pid, mode=own.mode or before.mode, kafka_port=port)


def _runs(running: Terms) -> str:
    return f"process {running.pid} already runs the service with"
