"""Connections to nodes, shared by all logs of a client. They open on demand and reconnect.

Writers ``join`` a replica, which keeps its link up and notifies them when it connects or breaks.
Other callers use ``ask``, which fails quickly if the node is unreachable.
"""

import asyncio
from collections.abc import Iterator
from typing import Protocol

from woodpecker.base.runtime.retry import delay_ms
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.base.runtime.scope import Scope
from woodpecker.base.runtime.shared import share_of
from woodpecker.base.runtime.tasks import mark_error_seen
from woodpecker.errors import (
    ALL_ERRORS,
    Closed,
    InvalidRequest,
    Unavailable,
    WoodpeckerError,
)
from woodpecker.log.formats.compression import Buffer
from woodpecker.log.formats.messages import RefusedReply, Request, Tell
from woodpecker.log.rpc.base import Answer, Link, Transport
from woodpecker.log.rules.manifest import Member
from woodpecker.log.rules.store_errors import StoreRefused
from woodpecker.log.segments.quorum.base import Nodes

CONNECT_MS = 3_000
TELL_MS = 5_000
STEADY_MS = 1_000.0  # a link that broke sooner counts as a failed try
UNREACHABLE_MS = 2_000.0  # a replica that is unreachable for this long should be replaced
DOUBT_MS = 30_000.0  # after an unanswered request, other replicas are preferred for this long
PROBE_MS = 600_000.0  # keep reconnecting to a node for this long after it was last needed
PRESSED_MS = 2_000.0  # how long a node's report that it refuses blocks stays valid
RETIRED = "it has lost records, and accepts no more blocks under its old incarnation"
HARD = 2  # the pressure at which a node refuses blocks

_BY_CODE = {error.code: error for error in ALL_ERRORS}


class User(Protocol):
    """A listener that has joined a replica.

    Its methods run on the event loop and must not raise.
    """

    def linked(self, link: Link) -> None:
        """Called when the link is established, also after a break."""

    def cut(self) -> None:
        """Called when the link breaks. Requests in flight have failed or will fail."""

    def unreachable(self) -> None:
        """Called when the link has been down for ``UNREACHABLE_MS``."""

    def gone(self) -> None:
        """Called when the replica's data is permanently lost."""

    def resume(self) -> None:
        """Called when the link accepts blocks again after ``stall``."""


class Peer:
    """This client's connection to one replica, which may belong to many ensembles.

    Attributes:
        link: the link if it is believed to be open, or else None.
        lost_at_ms: when the link was lost, on the runtime's clock. Valid only while ``link`` is None.
        trouble: a message that says why there is no link, or why the last request failed.
        is_gone: the replica's data is permanently lost, so nobody tries to reconnect.
        is_refused: the node rejects our credentials or our version.
        pressure: the disk pressure that the node last reported.
        was_heard: a response has arrived since the last ``look``.
    """

    def __init__(self, links: Links, member: Member) -> None:
        self.member = member
        self.link: Link | None = None
        self.lost_at_ms = links.runtime.monotonic_ms()
        self.trouble = "no connection yet"
        self.is_gone = False
        self.is_refused = False
        self.pressure = 0
        self.was_heard = False
        self._links = links
        self._was_missed = False  # its users were told that it is unreachable
        self._pressed_ms = 0.0
        self._needed_ms = 0.0
        self._users: dict[User, None] = {}
        self._stalled: dict[User, None] = {}
        self._doubt_ms = -DOUBT_MS
        self._task: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None  # waits for the link to close
        self._outcome: asyncio.Future[None] | None = None  # the connection attempt being awaited
        self._is_pausing = False
        self._scope = Scope(links.runtime)

    @property
    def is_usable(self) -> bool:
        """Whether the replica accepts blocks: its link is open and its incarnation is unchanged."""
        link = self.link
        return (
            link is not None
            and link.is_open
            and link.welcome.incarnation == self.member.incarnation
        )

    @property
    def why(self) -> str:
        """A message that describes the replica's problem."""
        is_retired = self.link is not None and self.link.is_open and not self.is_usable
        return f"{self}: {RETIRED if is_retired else self.trouble}"

    # --- for writers ---

    def join(self, user: User) -> None:
        """Keep the link up and tell ``user`` about it, until it leaves."""
        self._users[user] = None
        self._run()

    def leave(self, user: User) -> None:
        """Unregister ``user``, which no longer needs the link. Idempotent."""
        self._users.pop(user, None)
        self._stalled.pop(user, None)

    @property
    def users(self) -> Iterator[User]:
        """All users that have joined this replica."""
        return iter(list(self._users))

    def stall(self, user: User) -> None:
        """Call ``user.resume`` once the link's backlog has shrunk."""
        self._stalled[user] = None

    def heard(self, pressure: int) -> None:
        """Record a response from the node. This is called for every block."""
        self.was_heard = True
        if pressure != self.pressure:
            self.press(pressure)
        if self._stalled:
            stalled, self._stalled = self._stalled, {}
            for user in stalled:
                user.resume()

    def press(self, pressure: int) -> None:
        """Record the disk pressure that the node reported."""
        self.pressure = pressure
        self._pressed_ms = self._links.runtime.monotonic_ms()
        self._links.nodes.answered(self.member.node, pressure=pressure)

    def is_full(self) -> bool:
        """Whether the node has recently refused blocks for lack of space."""
        if self.pressure < HARD:
            return False
        return self._links.runtime.monotonic_ms() < self._pressed_ms + PRESSED_MS

    def drop(self, link: Link, why: str) -> None:
        """Replace ``link``, which is open although the node does not respond."""
        if self.link is link:
            self._lose(why)
            self._links.nodes.failed(self.member.node)
            if self._watching is not None:
                self._watching.cancel()  # reconnect without waiting for the close
        self._scope.background(link.close(), f"close link to {self.member.node}")

    def is_unreachable(self, now_ms: float) -> bool:
        """Whether there has been no link for some time."""
        return self.link is None and now_ms - self.lost_at_ms >= UNREACHABLE_MS

    def is_in_doubt(self, now_ms: float) -> bool:
        """Whether to prefer other replicas, as this one is unreachable or recently failed to
        respond.
        """
        return self.is_gone or self.is_unreachable(now_ms) or now_ms - self._doubt_ms < DOUBT_MS

    def look(self, now_ms: float) -> None:
        """Report responses to the directory, and a lasting outage to the users.

        Called periodically.
        """
        if self.was_heard:
            self.was_heard = False
            self._links.nodes.answered(self.member.node, pressure=self.pressure)
        if self._users and not self._was_missed and self.is_unreachable(now_ms):
            self._was_missed = True
            for user in self.users:
                user.unreachable()

    # --- for everybody ---

    async def reach(self) -> Link:
        """Return an open link.

        Raises: Unavailable: the node is unreachable, with the reason. InvalidRequest: it rejects
        us.
        """
        if self.link is not None and self.link.is_open:
            return self.link
        if self.is_gone or self._is_pausing or self._links.is_closed:
            raise self._refusal()
        if self._outcome is None:
            self._outcome = asyncio.get_running_loop().create_future()
        self._run()
        await share_of(self._outcome)
        if self.link is None:
            raise self._refusal()
        return self.link

    async def ask(self, request: Request, payload: Buffer = b"", *, timeout_ms: int) -> Answer:
        """Send a request and return the response, which may be a ``RefusedReply`` with a verdict.

        Raises: Unavailable: no connection or no response in time. Otherwise the node's own error.
        """
        link = await self.reach()
        try:
            answer = await link.send(request, payload, timeout_ms=timeout_ms)
        except Unavailable as error:
            self.trouble = str(error)
            self._doubt_ms = self._links.runtime.monotonic_ms()
            self._links.nodes.failed(self.member.node)
            raise
        self.was_heard = True
        message = answer.message
        if isinstance(message, RefusedReply) and message.verdict is None:
            raise _BY_CODE.get(message.code, Unavailable)(f"{self}: {message.text}")
        return answer

    def tell(self, name: str) -> asyncio.Future[Answer] | None:
        """Notify the node that the manifest of log ``name`` has changed, if it is connected."""
        if self.link is None or not self.link.is_open:
            return None
        future = self.link.send(Tell(name=name), timeout_ms=TELL_MS)
        future.add_done_callback(mark_error_seen)
        return future

    def __str__(self) -> str:
        return f"node {self.member.node}"

    async def close(self) -> None:
        """Close the link."""
        await self._scope.close()
        if self.link is not None:
            link, self.link = self.link, None
            await link.close()
        self._settle()

    # --- the link ---

    def _run(self) -> None:
        is_running = self._task is not None and not self._task.done()
        if not (is_running or self.is_gone or self._links.is_closed):
            self._task = self._scope.loop(self._keep, f"link to {self.member.node}")

    async def _keep(self) -> None:
        """Reconnect for as long as the link is needed. An open link is always kept."""
        tries = 0
        try:
            while self._is_needed() and not self.is_gone:
                tries = 0 if await self._try_link() else tries + 1
                if tries:
                    await self._pause(delay_ms(tries, self._links.runtime.random()))
        finally:
            self._settle()

    async def _try_link(self) -> bool:
        """Connect, and return when the link ends. False means that it failed or broke too soon."""
        runtime = self._links.runtime
        began_ms = runtime.monotonic_ms()
        link = await self._connect()
        if link is None:
            return False
        self._watching = self._scope.background(
            link.wait_closed(), f"watch link to {self.member.node}"
        )
        await asyncio.gather(self._watching, return_exceptions=True)
        if self.link is link:
            self._lose("the connection broke")
        return runtime.monotonic_ms() - began_ms >= STEADY_MS

    def _is_needed(self) -> bool:
        if self._users or self._outcome is not None:
            self._needed_ms = self._links.runtime.monotonic_ms()
            return True
        return self._links.runtime.monotonic_ms() < self._needed_ms + PROBE_MS

    async def _pause(self, pause_ms: float) -> None:
        self._is_pausing = True
        try:
            await self._links.runtime.sleep_ms(pause_ms)
        finally:
            self._is_pausing = False

    async def _connect(self) -> Link | None:
        links, node = self._links, self.member.node
        try:
            address = await links.nodes.address(self.member)
            link = await links.transport.connect(address, timeout_ms=CONNECT_MS)
            if link.welcome.node != node:
                await link.close()
                raise Unavailable(f"node {link.welcome.node} is at {address} now")
        except WoodpeckerError as error:
            self._failed(error)
            return None
        self.link, self.pressure, self._was_missed = link, 0, False
        links.nodes.answered(node)
        self._settle()
        for user in self.users:
            user.linked(link)
        return link

    def _failed(self, error: WoodpeckerError) -> None:
        self.trouble = str(error)
        self._links.nodes.failed(self.member.node)
        self.is_gone = isinstance(error, Unavailable) and not error.retryable
        self.is_refused = isinstance(error, InvalidRequest)
        self._settle()
        if self.is_gone:
            for user in self.users:
                user.gone()

    def _refusal(self) -> WoodpeckerError:
        if self._links.is_closed:
            return Closed("this client is closed; connect again")
        if self.is_refused:
            return StoreRefused(f"{self}: {self.trouble}")
        error = Unavailable(f"{self}: {self.trouble}")
        error.retryable = not self.is_gone
        return error

    def _lose(self, why: str) -> None:
        self.link, self.trouble = None, why
        self.lost_at_ms = self._links.runtime.monotonic_ms()
        self._stalled.clear()
        for user in self.users:
            user.cut()

    def _settle(self) -> None:
        """Wake the callers that wait for the connection attempt to end."""
        outcome, self._outcome = self._outcome, None
        if outcome is not None:
            outcome.set_result(None)


class Links:
    """All peers of one client. One event loop."""

    def __init__(self, nodes: Nodes, transport: Transport, runtime: Runtime) -> None:
        self.nodes = nodes
        self.transport = transport
        self.runtime = runtime
        self.is_closed = False
        self._peers: dict[Member, Peer] = {}

    def peer(self, member: Member) -> Peer:
        """Return the single peer for a replica, without connecting."""
        peer = self._peers.get(member)
        if peer is None:
            peer = self._peers[member] = Peer(self, member)
        return peer

    @property
    def peers(self) -> Iterator[Peer]:
        """All peers of this client."""
        return iter(list(self._peers.values()))

    def look(self, now_ms: float) -> None:
        """Called a few times a second while there are writers."""
        for peer in self.peers:
            peer.look(now_ms)

    async def close(self) -> None:
        """Close all links, and fail the callers that wait for one."""
        self.is_closed = True
        await asyncio.gather(*(peer.close() for peer in self._peers.values()))
