"""Notifies systemd of readiness, liveness and shutdown (sd_notify(3))."""

import os
import socket
from contextlib import suppress
from functools import partial

from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.runtime.scope import Scope


class Supervisor:
    """Sends notifications to ``NOTIFY_SOCKET``, and does nothing if that is not set.

    Use it on one event loop.
    """

    def __init__(self) -> None:
        self._address = os.environ.get("NOTIFY_SOCKET", "")
        self._scope = Scope(SystemRuntime())

    def ready(self) -> None:
        """It serves. From now on the watchdog is fed, if there is one."""
        self._tell("READY=1")
        watchdog_us = os.environ.get("WATCHDOG_USEC", "")
        if self._address and watchdog_us.isdigit() and not self._scope:
            self._scope.loop(partial(self._feed, int(watchdog_us)), "feed the watchdog")

    def ends(self) -> None:
        """Its end has begun, and may take some seconds."""
        self._scope.cancel()
        self._tell("STOPPING=1")

    async def _feed(self, watchdog_us: int) -> None:
        while True:
            self._tell("WATCHDOG=1")
            await SystemRuntime().sleep_ms(watchdog_us / 3000)

    def _tell(self, word: str) -> None:
        if not self._address:
            return
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as way:
            way.connect(address)
            way.send(word.encode())
