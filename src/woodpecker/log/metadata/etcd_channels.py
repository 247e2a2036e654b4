"""Keeps one gRPC channel for each endpoint of etcd, and replaces those that have failed.

A new channel reads the certificates again, and may reach another node behind the same address.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import grpc.aio

from woodpecker.base.host.pem import CERTIFICATE, PRIVATE_KEY, read_pem
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.runtime.forks import keep_after_fork
from woodpecker.base.runtime.grpc_wakeups import drain_grpc_wakeups
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import Closed, InvalidRequest

# A failed channel is kept until it has this age, so that an outage causes no flood of handshakes.
MIN_AGE_MS = 1_000
CONNECT_MS = 10_000  # for one attempt: TLS over a slow link takes four round trips and more
OPTIONS = (
    ("grpc.enable_retries", 0),  # the caller decides by effect
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),  # back-off belongs to this store alone
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", CONNECT_MS),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.dns_min_time_between_resolutions_ms", 1000),  # a pod returns with a new address
    # A name with several addresses must not lead to the same node every time.
    ("grpc.service_config", '{"loadBalancingConfig":[{"pick_first":{"shuffleAddressList":true}}]}'),
    ("grpc.keepalive_time_ms", 10_000),  # etcd refuses less than 5 s
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),  # the same for newer versions of gRPC
    ("grpc.max_receive_message_length", -1),  # a page of large records
    ("grpc.max_send_message_length", -1),
)

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdTls:
    """TLS files in PEM form. Without ``ca_file`` the system's authorities count."""

    ca_file: str | Path | None = None
    certificate_file: str | Path | None = None
    key_file: str | Path | None = None

    def credentials(self) -> grpc.ChannelCredentials:
        """Read the files. Raises: InvalidRequest: one cannot be read."""
        return grpc.ssl_channel_credentials(
            _read(self.ca_file, "ca_file", CERTIFICATE),
            _read(self.key_file, "key_file", PRIVATE_KEY),
            _read(self.certificate_file, "cert_file", CERTIFICATE),
        )


class EtcdChannel:
    """A channel, and what is known about the node at its other end.

    Attributes:
        token: the result of the login. It is None before that, and "" if etcd asks for no login.
        is_verified: the node has shown the store's marker since the channel last connected.
        logging_in: makes concurrent calls share one login, because each costs etcd a bcrypt hash.
    """

    def __init__(
        self, endpoint: str, credentials: grpc.ChannelCredentials | None, now_ms: float
    ) -> None:
        self.endpoint = endpoint
        self.grpc = keep_after_fork(
            grpc.aio.secure_channel(endpoint, credentials, options=OPTIONS)
            if credentials
            else grpc.aio.insecure_channel(endpoint, options=OPTIONS)
        )
        drain_grpc_wakeups()
        self.made_ms = now_ms
        self.has_failed = False
        self.token: str | None = None
        self.is_verified = False
        self.logging_in = asyncio.Lock()


class EtcdChannels:
    """Lends out channels. One that was replaced stays open until its last call has ended.

    Raises: InvalidRequest: a file of ``tls`` cannot be read.
    """

    def __init__(self, runtime: Runtime, tls: EtcdTls | None) -> None:
        self._runtime = runtime
        self._tls = tls
        self._credentials = tls.credentials() if tls else None
        self._tls_fault = ""
        self._newest: dict[str, EtcdChannel] = {}
        self._users: dict[EtcdChannel, int] = {}
        self.is_closed = False

    @asynccontextmanager
    async def use(self, endpoint: str) -> AsyncIterator[EtcdChannel]:
        """Yield the endpoint's channel, which may not be connected yet. Raises: Closed."""
        self.check_open()
        channel, now_ms = self._newest.get(endpoint), self._runtime.monotonic_ms()
        if channel is None or (channel.has_failed and now_ms - channel.made_ms >= MIN_AGE_MS):
            self._reload_credentials()
            channel = self._newest[endpoint] = EtcdChannel(endpoint, self._credentials, now_ms)
        self._users[channel] = self._users.get(channel, 0) + 1
        try:
            yield channel
        finally:
            self._users[channel] -= 1
            while unused := next(filter(self._is_unused, self._users), None):
                del self._users[unused]
                await unused.grpc.close()

    def check_open(self) -> None:
        """Raise Closed if ``close`` has been called."""
        if self.is_closed:
            raise Closed("the metadata store was closed; open a new one")

    async def close(self) -> None:
        """Close all channels, which cancels their calls."""
        self.is_closed = True
        for channel in list(self._users):
            await channel.grpc.close()

    def _is_unused(self, channel: EtcdChannel) -> bool:
        return not self._users[channel] and self._newest[channel.endpoint] is not channel

    def _reload_credentials(self) -> None:
        if self._tls is None:
            return
        try:
            self._credentials, self._tls_fault = self._tls.credentials(), ""
        except InvalidRequest as error:
            # The file may be in the middle of its renewal.
            if str(error) != self._tls_fault:
                _log.warning("%s; the previous certificates stay in use", error)
            self._tls_fault = str(error)


def _read(file: str | Path | None, option: str, kind: str) -> bytes | None:
    return None if file is None else read_pem(file, f"etcd's {option}", kind)
