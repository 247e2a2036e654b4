"""Refuses what would hang once gevent has replaced threads with greenlets."""

import asyncio
import sys

from woodpecker.errors import InvalidRequest

_USE_THREADS = "use real threads (gunicorn --worker-class gthread, celery --pool threads)"


def check_grpc_can_run() -> None:
    """Raise InvalidRequest under gevent, where gRPC's polling thread would block all greenlets."""
    if _are_threads_patched():
        raise InvalidRequest(
            "gevent has patched this process's threads, and gRPC's asyncio client would hang: "
            f"{_USE_THREADS}, or connect to the Kafka port with kafka-python"
        )


def check_loop_can_start() -> None:
    """Raise InvalidRequest if a new thread's event loop would share a real thread with another."""
    if not _are_threads_patched():
        return
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return
    raise InvalidRequest(
        "gevent has patched this process's threads, so it can run only one event loop, and each "
        f"blocking client needs its own: share one client, or {_USE_THREADS}"
    )


def _are_threads_patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))
