"""Finds the address and the credentials of a mirror's source, and connects to it.

The service stores only the address. ``mirror run`` notes on this machine which file it has used
for that address, so that ``status`` and ``promote`` need no options. Credentials never go to an
address that only the service names, because anyone who manages a topic can change that.
"""

import hashlib
import os
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from woodpecker.app.streaming import access_of
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.base.security.credentials import parse_address
from woodpecker.cli.common.kafka_session import way_to_kafka
from woodpecker.cli.common.output import warn
from woodpecker.cli.common.session import Session
from woodpecker.config import state_directory
from woodpecker.errors import InvalidRequest, NotFound
from woodpecker.kafka.admin.client import connect
from woodpecker.kafka.admin.routing import Router
from woodpecker.streaming.client.cluster.mirrors import Mirrors
from woodpecker.tools.mirror.acls import AclCopier
from woodpecker.tools.mirror.client_config import ClientConfig, load_client_config
from woodpecker.tools.mirror.link import Link
from woodpecker.tools.mirror.source import Source


def find_source(typed: str | None, file: Path | None, stored: str = "") -> tuple[str, ClientConfig]:
    """Return the source's addresses and how to connect. Raises: InvalidRequest.

    Args:
        stored: The addresses that the service has for a mirrored topic.
    """
    if file is None and stored and (file := _remembered(stored)):
        typed = typed or stored
    config = ClientConfig() if file is None else load_client_config(file)
    given, in_file = _addresses(typed or ""), _addresses(config.servers)
    if given and in_file and set(given).isdisjoint(in_file):
        raise InvalidRequest(
            f"{file} has bootstrap.servers={config.servers}, but the source is {typed}: give only one of them"
        )
    if given or in_file:
        return ",".join(dict.fromkeys([*given, *in_file])), config
    if not stored:
        raise InvalidRequest(
            "give the source's address as HOST:PORT, or bootstrap.servers in --client-config"
        )
    if config.login is not None:
        raise InvalidRequest(
            f"{file} has a login but no bootstrap.servers: to log in at {stored}, add --source {stored}"
        )
    return stored, config


@asynccontextmanager
async def open_link(
    mirrors: Mirrors, servers: str, config: ClientConfig, *, keeps_modes: bool = True
) -> AsyncIterator[Link]:
    """Join the service to a source, to which it connects when the first request is sent."""
    runtime = SystemRuntime()
    addresses = [parse_address(server, "the source") for server in servers.split(",")]
    async with Router(
        addresses, lambda stack, address: config.connect(stack, address, runtime)
    ) as router:
        user = "" if config.login is None else config.login.user
        yield Link(Source(servers, router, user, runtime), mirrors, runtime, keeps_modes)


@asynccontextmanager
async def open_acls(
    session: Session, link: Link, kafka: str | None, *, is_wanted: bool
) -> AsyncIterator[AclCopier | None]:
    """Connect to the Kafka port of this service, if ``--acls`` was given."""
    if not is_wanted:
        yield None
        return

    async def list_users() -> Collection[str] | None:
        # Kafka's protocol lists only the users who have a password.
        try:
            async with session.connect(reads=True) as store:
                return (await access_of(store).load()).users
        except InvalidRequest, NotFound:
            warn("did not check that the users of the ACLs exist here: to do that, add --store")
            return None

    brokers, tls, logins = await way_to_kafka(session, kafka)
    async with Router(
        brokers, lambda stack, broker: connect(stack, broker, logins, link.runtime, tls)
    ) as target:
        yield AclCopier(link, target, warn, list_users)


def remember(servers: str, file: Path | None) -> None:
    """Note the path of the file that has worked for these addresses, or that none was needed."""
    if (note := _note_of(servers)) is None:
        return
    try:
        if file is None or not file.is_file():
            with suppress(OSError):
                note.unlink()
        else:
            note.parent.mkdir(parents=True, exist_ok=True)
            note.write_bytes(bytes(file.absolute()))
    except OSError as error:
        warn(f"`mirror status` and `mirror promote` will need --client-config too: {error}")


def _remembered(servers: str) -> Path | None:
    note = _note_of(servers)
    with suppress(OSError):
        return None if note is None else Path(os.fsdecode(note.read_bytes()))
    return None


def _note_of(servers: str) -> Path | None:
    directory, name = state_directory(os.environ), hashlib.sha256(servers.encode()).hexdigest()
    return None if directory is None else directory / "mirrors" / name


def _addresses(text: str) -> list[str]:
    # Kafka's clients accept a listener's name before an address, and ignore it.
    found = [server.rpartition("://")[2] for server in text.replace(",", " ").split()]
    for address in found:
        parse_address(address, "the source")
    return found
