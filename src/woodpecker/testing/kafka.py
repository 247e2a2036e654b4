"""A Kafka broker for tests, which runs in a child process and keeps its data in memory."""

import logging
import math
import weakref
from asyncio import get_running_loop, to_thread
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from os import getpid
from typing import Any, Self

from woodpecker.errors import Closed, InvalidRequest, Unavailable
from woodpecker.testing.kafka_host.link import Host, hang_up, new_line, shared_host
from woodpecker.testing.kafka_host.messages import HOST, Call

__all__ = ["KafkaBroker", "KafkaRecord"]

BLOCKED_LOOP = (
    "records() blocked the event loop meanwhile, so an asyncio producer could not send: use "
    "`await broker.wait_for_records(...)`"
)

_log = logging.getLogger("woodpecker.testing")


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaRecord:
    """One record of a topic, as a Kafka consumer gets it.

    Attributes:
        partition, offset: The record's place in the topic.
        key, value: The bytes that the producer sent, or None for null.
        headers: The names and values of the headers, in their order.
        timestamp_ms: The record's timestamp, in milliseconds since 1970.
    """

    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]
    timestamp_ms: int


@dataclass(frozen=True, slots=True)
class _Running:
    host: Host
    number: int
    port: int

    def stop(self) -> None:
        """Stop the broker. A forked child leaves that to its parent."""
        if getpid() == self.host.owner:
            # The broker has ended with its process.
            with suppress(Unavailable):
                self.host.call(Call(self.number, "close", []))


class KafkaBroker:
    """An empty Kafka broker on 127.0.0.1. Use it in ``with``.

        with KafkaBroker() as broker:
            producer = Producer({"bootstrap.servers": broker.bootstrap_servers})

    The pytest fixture ``woodpecker_kafka`` is such a broker. It runs in a child process, so mocks,
    frozen clocks and a blocked event loop do not affect it. Its methods raise ``Closed`` unless it
    has started, and ``Unavailable`` if that process was killed.
    """

    def __init__(
        self,
        *,
        port: int = 0,
        config: Mapping[str, str | int] | None = None,
        users: Mapping[str, str] | None = None,
    ) -> None:
        """Prepare the broker, which starts when you enter ``with``.

        Args:
            port: The port for clients, or 0 for any free one.
            config: Broker settings by Kafka's names, such as ``{"num.partitions": 2}``, or by the
                variables of its images, such as ``KAFKA_NUM_PARTITIONS``.
            users: Passwords by user name. Clients must then log in with SASL. Every user may do
                everything, unless ``config`` has ``super.users``. The others then need ACLs.
        Raises:
            InvalidRequest: An argument has the wrong type.
        """
        self._running: _Running | None = None
        if type(port) is not int or not 0 <= port <= 65535:
            raise InvalidRequest(
                f"port={port!r}: give a number up to 65535, or 0 for any free port"
            )
        if not isinstance(users, Mapping | None) or not all(
            isinstance(text, str) and text for pair in (users or {}).items() for text in pair
        ):
            raise InvalidRequest("users: give a dict of passwords by name, none of them empty")
        self._options = [port, _as_texts(config), dict(users or {})]

    def __repr__(self) -> str:
        state = "not running" if self._running is None else f"at {self.bootstrap_servers}"
        return f"<KafkaBroker {state}>"

    def start(self) -> Self:
        """Start the broker, unless it is running. ``with`` calls this method.

        Raises:
            InvalidRequest: A setting or a user's name is invalid, or the ``kafka`` extra is not
                installed.
            Unavailable: The port is in use.
        """
        if self._running is None:
            host = shared_host()
            self._running = _Running(host, *host.call(Call(0, "start", self._options)))
            self._stop = weakref.finalize(self, self._running.stop)
        return self

    def close(self) -> None:
        """Stop the broker and discard its data. The end of a ``with`` block calls this method."""
        running, self._running = self._running, None
        if running is not None:
            self._stop()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *exc: object) -> None:
        self.close()

    @property
    def bootstrap_servers(self) -> str:
        """The address for clients, such as ``127.0.0.1:40213``."""
        return f"{HOST}:{self._started().port}"

    @property
    def address(self) -> str:
        """The address for ``woodpecker.streaming.connect``, in any process of this user.

        It is a Unix socket, whose clients need no login and have all rights. Topics are channels
        there, and the broker's faults strike its clients too.

        Raises:
            InvalidRequest: The system has no Unix sockets.
        """
        return str(self._call("address"))

    def create_topic(
        self,
        name: str,
        *,
        partitions: int | None = None,
        config: Mapping[str, str | int] | None = None,
    ) -> None:
        """Create a topic. Without this call, a topic is created when it is first used.

        Args:
            partitions: Their number. The default is the broker's ``num.partitions``, normally 1.
            config: Topic settings by Kafka's names, such as ``{"cleanup.policy": "compact"}``.
        Raises:
            AlreadyExists: The topic exists.
            InvalidRequest: The name, the number of partitions or a setting is invalid.
        """
        _check_name(name)
        if partitions is not None and (type(partitions) is not int or partitions < 1):
            raise InvalidRequest(f"partitions={partitions!r}: give a number of 1 or more")
        self._call("create_topic", name, partitions, _as_texts(config))

    def records(
        self, topic: str, *, at_least: int = 0, timeout_s: float = 10.0
    ) -> list[KafkaRecord]:
        """Return a topic's records, ordered by partition and then by offset.

        These are the records that a consumer with ``read_committed`` gets. In asyncio code, wait
        with ``wait_for_records`` instead, which lets the producer run.

        Args:
            at_least: First wait until the topic exists and has this many records.
            timeout_s: How long to wait for them, in real time.
        Raises:
            NotFound: The topic does not exist, and ``at_least`` is 0.
            TimeoutError: Fewer than ``at_least`` records arrived in time.
        """
        call = self._call_for_records(topic, at_least, timeout_s)
        try:
            return _as_records(self._started().host.call(call, timeout_s))
        except TimeoutError as error:
            if not _is_in_event_loop():
                raise
            raise TimeoutError(f"{error}; {BLOCKED_LOOP}") from None

    async def wait_for_records(
        self, topic: str, *, at_least: int = 1, timeout_s: float = 10.0
    ) -> list[KafkaRecord]:
        """Do the same as ``records``, but let the event loop run meanwhile.

        Raises:
            NotFound: The topic does not exist, and ``at_least`` is 0.
            TimeoutError: Fewer than ``at_least`` records arrived in time.
        """
        call = self._call_for_records(topic, at_least, timeout_s)
        host, line = self._started().host, new_line()
        try:
            return _as_records(await to_thread(host.call, call, timeout_s, line))
        finally:
            # After a cancellation, the thread would keep the event loop from closing.
            hang_up(line)

    def restart(self) -> None:
        """Stop the broker and start it again on the same port, which breaks all connections.

        Topics, records, consumer groups, transactions, users and ACLs are kept.
        """
        self._call("restart")

    def drop_connections(self) -> None:
        """Break all connections and discard the responses that are delayed. Clients can reconnect."""
        self._call("drop_connections")

    def delay_responses(self, seconds: float) -> None:
        """Hold back each response from now on for this long. With 0, later ones are not delayed.

        Requests are still carried out at once, so a client can time out on a write that succeeded.
        """
        _check_seconds("seconds", seconds)
        self._call("delay_responses", seconds)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Break all connections, and every new one until the ``with`` block ends."""
        running = self._started()
        self._call("begin_outage")
        try:
            yield
        finally:
            if self._running is running:
                self._call("end_outage")

    def check(self) -> None:
        """Internal: pass the broker's log on to ``logging``, as every call does."""
        self._call("check")

    def _started(self) -> _Running:
        if self._running is None:
            raise Closed("this broker is not running: use it in `with`, or call its start()")
        return self._running

    def _call(self, method: str, *arguments: object) -> object:
        running = self._started()
        return running.host.call(Call(running.number, method, [*arguments]))

    def _call_for_records(self, topic: str, at_least: int, timeout_s: float) -> Call:
        _check_name(topic)
        if type(at_least) is not int:
            raise InvalidRequest(f"at_least={at_least!r}: give a number of records")
        _check_seconds("timeout_s", timeout_s)
        return Call(self._started().number, "records", [topic, at_least, timeout_s])


def _as_records(rows: list[list[Any]]) -> list[KafkaRecord]:
    return [
        KafkaRecord(
            partition=partition, offset=offset, key=key, value=value,
            headers=[(name, data) for name, data in headers], timestamp_ms=time_ms,
        )
        for partition, offset, key, value, headers, time_ms in rows
    ]  # fmt: skip


def _as_texts(config: Mapping[str, str | int] | None) -> dict[str, str]:
    if not isinstance(config, Mapping | None) or not all(
        isinstance(name, str) for name in config or ()
    ):
        raise InvalidRequest(f"config={config!r}: give a dict of settings by name")
    return {name: str(value) for name, value in (config or {}).items()}


def _is_in_event_loop() -> bool:
    try:
        get_running_loop()
    except RuntimeError:
        return False
    return True


def _check_name(name: object) -> None:
    if not isinstance(name, str):
        raise InvalidRequest(f"{name!r}: give a topic's name as a string")


def _check_seconds(name: str, seconds: object) -> None:
    if not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
        raise InvalidRequest(f"{name}={seconds!r}: give a number of seconds, 0 or more")
