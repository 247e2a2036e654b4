"""The hello over TCP: who is let in, who is not, and what they are told."""

import asyncio
import socket
import ssl
from contextlib import AsyncExitStack

import pytest
from tests.kit.conformance.transport import TARGET, Node
from tests.kit.servers.certificates import make_certificates
from tests.unit.log.rpc.wire_kit import (
    LONG_MS,
    NONCE,
    RUNTIME,
    client,
    greeted_client,
    raw_client,
    raw_node,
    served,
)  # fmt: skip

from woodpecker.base.security.credentials import Access, make_access
from woodpecker.base.security.keyring import LOOK_MS
from woodpecker.base.security.tls import client_context, lasting_context, server_context
from woodpecker.errors import InvalidRequest, Unavailable
from woodpecker.log.formats.messages import (
    Append,
    Challenge,
    Done,
    Hello,
    Ping,
    RefusedReply,
    Status,
    Tell,
    Welcome,
)  # fmt: skip
from woodpecker.log.rpc import hello
from woodpecker.log.rpc.handshake_limiter import HandshakeLimiter
from woodpecker.log.rpc.tcp import serve, split_address

SECRET, OTHER = Access(secret=b"ours"), Access(secret=b"theirs")
# Tests wait for this limit to pass, but a connection must be made within it on a busy machine.
SHORT_MS = 500


async def let_in(server, access=None) -> None:
    async with client(access) as transport:
        link = await transport.connect(server.address, timeout_ms=LONG_MS)
        assert (await link.send(Ping(), timeout_ms=LONG_MS)).message == Done()


@pytest.mark.parametrize(
    ("node_has", "client_has", "text"),
    [
        (SECRET, OTHER, "does not match this cluster"),
        (SECRET, None, "asks for the shared secret"),
        (None, SECRET, "asks for no secret although"),
    ],
)
async def test_secrets_that_do_not_fit(node_has, client_has, text):
    async with served(access=node_has) as server, client(client_has) as transport:
        with pytest.raises(InvalidRequest, match=f"{server.address}.*{text}"):
            await transport.connect(server.address, timeout_ms=LONG_MS)
        await let_in(server, node_has)


async def test_an_impostor_cannot_send_back_what_it_was_sent():
    async def impostor(raw):
        raw.send(Challenge(versions=(1, 1), auth="secret", nonce=NONCE))
        said = await raw.message()
        who = Node().welcome()
        raw.send(
            Welcome(
                node=who.node, incarnation="", store_id="", storage_url="", metadata_url="",
                proof=said.proof,
            ), 1,
        )  # fmt: skip
        assert await raw.message() is None  # the client has left

    async with raw_node(impostor) as address, client(SECRET) as transport:
        with pytest.raises(InvalidRequest, match="could not prove"):
            await transport.connect(address, timeout_ms=LONG_MS)


@pytest.mark.parametrize(
    ("challenge", "text"),
    [
        (Challenge(versions=(2, 3), auth="none", nonce=NONCE), "versions 2 to 3.*upgrade"),
        (Challenge(versions=(1, 1), auth="none", nonce=b"short"), "nonce of 5 bytes"),
        (Challenge(versions=(1, 1), auth="kerberos", nonce=NONCE), "unknown kind .'kerberos'"),
        (Tell(name="x"), "not a LogStore node: .*Tell in the hello"),
        (RefusedReply(code="invalid_request", text="not you"), "refuses this client: not you"),
    ],
)
async def test_a_node_that_begins_wrongly(challenge, text):
    async def begin(raw):
        raw.send(challenge)
        await raw.message()

    async with raw_node(begin) as address, client() as transport:
        with pytest.raises(InvalidRequest, match=text):
            await transport.connect(address, timeout_ms=LONG_MS)


async def test_a_newer_node_that_still_speaks_this_version_is_understood():
    async def newer(raw):
        raw.send(Challenge(versions=(1, 9), auth="none", nonce=NONCE))
        said = await raw.message()
        assert said.version == 1
        asked = hello.challenge(b"", NONCE)
        raw.send(hello.welcome(Node().welcome(), said, asked, b"", 1 << 20), 1)
        await raw.message()

    async with raw_node(newer) as address, client() as transport:
        assert (await transport.connect(address, timeout_ms=LONG_MS)).welcome.node == "n1"


@pytest.mark.parametrize("said", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"WP\x02" + bytes(50)])
async def test_a_server_that_is_no_node(said):
    async def other(raw):
        raw.writer.write(said)
        await raw.frame()

    async with raw_node(other) as address, client() as transport:
        with pytest.raises(InvalidRequest, match=f"{address} is not a LogStore node.*_ADDRESS"):
            await transport.connect(address, timeout_ms=LONG_MS)


async def test_a_server_that_says_nothing_or_leaves():
    async def silent(raw):
        await raw.message()

    async def leaves(raw):
        pass

    async with raw_node(silent) as address, client() as transport:
        with pytest.raises(Unavailable, match=f"no hello within {SHORT_MS} ms"):
            await transport.connect(address, timeout_ms=SHORT_MS)
    async with raw_node(leaves) as address, client() as transport:
        with pytest.raises(Unavailable, match="closed the connection, in the hello"):
            await transport.connect(address, timeout_ms=LONG_MS)


@pytest.mark.parametrize(
    "said",
    [
        Tell(name="x"),
        Status(text=b""),
        Hello(version=1, client="x" * hello.MAX_HELLO_BYTES, nonce=NONCE),
    ],
)
async def test_a_stranger_that_begins_wrongly_is_cut_off(said):
    async with served() as server:
        async with raw_client(server.address) as raw:
            assert isinstance(await raw.message(), Challenge)
            raw.send(said, 1)
            assert await raw.message() is None
        await let_in(server)


async def test_a_stranger_cannot_send_a_payload():
    node = Node()
    async with served(node) as server, raw_client(server.address) as raw:
        raw.send(Append(target=TARGET, name="x"), 1, b"payload")
        assert isinstance(await raw.message(), Challenge)
        assert await raw.message() is None
        assert not node.waiting


@pytest.mark.parametrize(
    ("said", "text"),
    [
        (Hello(version=2, client="", nonce=NONCE), "version 2 is not spoken here"),
        (Hello(version=1, client="", nonce=b""), "nonce of 0 bytes"),
        (Hello(version=1, client="", nonce=NONCE), "does not match this cluster"),
    ],
)
async def test_a_stranger_is_told_why_it_is_refused(said, text):
    async with served(access=SECRET) as server, raw_client(server.address) as raw:
        await raw.message()
        raw.send(said, 5)
        frame = await raw.frame()
        assert frame.request_id == 5
        assert isinstance(frame.message, RefusedReply)
        assert text in frame.message.text
        assert await raw.message() is None


async def test_a_silent_stranger_is_cut_off_in_time():
    async with served(hello_timeout_ms=SHORT_MS) as server, raw_client(server.address) as raw:
        assert isinstance(await raw.message(), Challenge)
        assert await raw.message() is None


async def test_strangers_wait_in_line_while_others_are_in_the_hello():
    narrow = served(hello_timeout_ms=SHORT_MS, max_half_open=1, half_open_patience_ms=LONG_MS)
    async with narrow as server, raw_client(server.address) as silent:
        assert isinstance(await silent.message(), Challenge)
        await let_in(server)  # once the silent one has been cut off
        assert await silent.message() is None


async def test_silent_strangers_lock_nobody_out():
    """Each of them could keep his place for a minute."""
    narrow = served(hello_timeout_ms=LONG_MS, max_half_open=4, half_open_patience_ms=20)
    async with narrow as server, AsyncExitStack() as strangers:
        for _ in range(40):
            await strangers.enter_async_context(raw_client(server.address))
        async with asyncio.timeout(30):
            await let_in(server)


async def test_the_address_with_most_silent_connections_gives_way():
    async def silent():
        await asyncio.Event().wait()

    handshakes = HandshakeLimiter(RUNTIME, most=3, patience_ms=0)
    tasks = [asyncio.create_task(silent()) for _ in range(3)]
    for task, host in zip(tasks, ("alone", "busy", "busy"), strict=True):
        handshakes.enter(task, host)
    await handshakes.room()
    await asyncio.gather(tasks[1], return_exceptions=True)
    assert [task.cancelled() for task in tasks] == [False, True, False]
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_full_node_says_so():
    async with served(max_connections=1) as server:
        async with client() as transport, client() as late:
            await transport.connect(server.address, timeout_ms=LONG_MS)
            with pytest.raises(Unavailable, match="has 1 connection, which is its limit"):
                await late.connect(server.address, timeout_ms=LONG_MS)
        while server.connections:
            await asyncio.sleep(0)
        await let_in(server)


@pytest.mark.parametrize(
    ("said", "payload"),
    [
        (Hello(version=1, client="again", nonce=NONCE), b""),
        (Status(text=b""), b""),
        (Tell(name="x"), b"a payload"),
    ],
)
async def test_what_no_client_sends_ends_its_connection_alone(said, payload):
    async with served() as server, greeted_client(server.address) as raw, client() as transport:
        other = await transport.connect(server.address, timeout_ms=LONG_MS)
        raw.send(said, 2, payload)
        assert await raw.message() is None
        assert (await other.send(Ping(), timeout_ms=LONG_MS)).message == Done()


async def test_garbage_after_the_hello_ends_its_connection_alone():
    async with served() as server, greeted_client(server.address) as raw:
        raw.writer.write(bytes(1000))
        assert await raw.message() is None
        await let_in(server)


async def test_garbage_from_a_node_breaks_the_link():
    async def mad(raw):
        raw.send(hello.challenge(b"", NONCE))
        said = await raw.message()
        asked = hello.challenge(b"", NONCE)
        raw.send(hello.welcome(Node().welcome(), said, asked, b"", 1 << 20), 1)
        await raw.message()
        raw.writer.write(bytes(1000))
        await raw.message()

    async with raw_node(mad) as address, client() as transport:
        link = await transport.connect(address, timeout_ms=LONG_MS)
        with pytest.raises(Unavailable, match=r"n1.+invalid frame.+wrong magic"):
            await link.send(Tell(name="x"), timeout_ms=LONG_MS)
        assert not link.is_open


async def test_a_taken_port_is_refused():
    async with served() as server:
        port = int(server.address.rpartition(":")[2])
        with pytest.raises(Unavailable, match="in use"):
            await serve(Node(), "127.0.0.1", port, RUNTIME)


def test_addresses():
    assert split_address("node-1.cluster:7070") == ("node-1.cluster", 7070)
    assert split_address("[::1]:7070") == ("::1", 7070)
    for bad in ("", "host", "host:", ":7070", "host:x", "host:0", "host:65536", "host:-1"):
        with pytest.raises(InvalidRequest, match="host:port"):
            split_address(bad)


async def test_ipv6_has_its_brackets():
    if not socket.has_ipv6:
        pytest.skip("this machine has no IPv6")
    try:
        server = await serve(Node(), "::1", 0, RUNTIME)
    except Unavailable:
        pytest.skip("this machine has no IPv6 loopback")
    assert server.address.startswith("[::1]:")
    await let_in(server)
    await server.close()


class TestTls:
    @pytest.fixture(scope="class", name="files")
    @classmethod
    def make_files(cls, tmp_path_factory):
        return make_certificates(tmp_path_factory.mktemp("tls"))

    @pytest.fixture
    def node_access(self, files):
        """Asks for certificates of clients."""
        return Access(
            tls_ca=files.ca_file, tls_cert=files.server_certificate_file,
            tls_key=files.server_key_file,
        )  # fmt: skip

    async def test_with_and_without_certificates_of_clients(self, files, node_access):
        with_own = Access(
            tls_ca=files.ca_file, tls_cert=files.client_certificate_file,
            tls_key=files.client_key_file,
        )  # fmt: skip
        anybody = Access(tls_cert=files.server_certificate_file, tls_key=files.server_key_file)
        async with served(access=node_access) as server:
            await let_in(server, with_own)
        async with served(access=anybody) as server:
            await let_in(server, Access(tls_ca=files.ca_file))
            await let_in(server, with_own)

    async def test_a_client_without_certificate(self, files, node_access):
        only_ca = Access(tls_ca=files.ca_file)
        async with served(access=node_access) as server, client(only_ca) as transport:
            with pytest.raises(InvalidRequest, match=r"asks for a certificate.*tls_cert"):
                await transport.connect(server.address, timeout_ms=LONG_MS)

    async def test_a_node_that_the_client_does_not_trust(self, tmp_path, node_access):
        other = Access(tls_ca=make_certificates(tmp_path).ca_file)
        async with served(access=node_access) as server, client(other) as transport:
            with pytest.raises(InvalidRequest, match=r"TLS failed.+VERIFY_FAILED"):
                await transport.connect(server.address, timeout_ms=LONG_MS)

    async def test_one_side_alone(self, files, node_access):
        async with served() as plain, served(access=node_access) as encrypted:
            async with client(Access(tls_ca=files.ca_file)) as transport:
                with pytest.raises(InvalidRequest, match="TLS failed"):
                    await transport.connect(plain.address, timeout_ms=LONG_MS)
            async with client() as transport:
                with pytest.raises(Unavailable, match="does it expect TLS"):
                    await transport.connect(encrypted.address, timeout_ms=SHORT_MS)

    async def test_files_that_do_not_serve(self, files, tmp_path):
        junk = tmp_path / "junk.pem"
        junk.write_text("nothing")
        with pytest.raises(InvalidRequest, match=r"junk\.pem: no usable"):
            async with client(Access(tls_ca=junk)):
                pass
        swapped = Access(tls_cert=files.server_certificate_file, tls_key=files.client_key_file)
        with pytest.raises(InvalidRequest, match=r"client\.key is not the key of"):
            async with served(access=swapped):
                pass
        with pytest.raises(InvalidRequest, match="needs tls_cert"):
            async with served(access=Access(tls_ca=files.ca_file)):
                pass

    async def test_a_wrong_certificate_is_told_on_both_sides(
        self, files, node_access, tmp_path, caplog
    ):
        foreign = make_certificates(tmp_path)
        access = Access(
            tls_ca=files.ca_file,
            tls_cert=foreign.client_certificate_file,
            tls_key=foreign.client_key_file,
        )
        async with served(access=node_access) as server, client(access) as transport:
            with pytest.raises(InvalidRequest, match="does not accept the certificate in"):
                await transport.connect(server.address, timeout_ms=LONG_MS)
        assert "refused a client at 127.0.0.1: TLS: " in caplog.text

    async def test_expired_certificates_are_named(self, tmp_path):
        old = make_certificates(tmp_path, days=-1)
        access = Access(tls_cert=old.server_certificate_file, tls_key=old.server_key_file)
        with pytest.raises(InvalidRequest, match=r"server\.pem: the certificate has expired on"):
            async with served(access=access):
                pass


async def test_who_is_refused_is_told_to_the_operator_once(caplog):
    async with served(access=SECRET) as server, client(OTHER) as transport:
        for _ in range(3):
            with pytest.raises(InvalidRequest):
                await transport.connect(server.address, timeout_ms=LONG_MS)
    assert caplog.text.count("refused a client at 127.0.0.1: the shared secret") == 1


@pytest.mark.integration
async def test_secret_and_certificates_change_while_links_are_made(tmp_path):
    """First each side knows the new secret beside the old one, then the new one alone."""
    places = [tmp_path / side for side in ("node", "client")]
    for place in places:
        place.mkdir()
        (place / "secret").write_text("old")
    certificates, later = (
        make_certificates(tmp_path / name, authority=name) for name in ("first", "second")
    )
    access = make_access(
        {}, secret_file=places[0] / "secret",
        tls_cert=certificates.server_certificate_file, tls_key=certificates.server_key_file,
    )  # fmt: skip
    trusted = tmp_path / "trusted.pem"
    trusted.write_bytes(certificates.ca_file.read_bytes() + later.ca_file.read_bytes())
    shown = make_access({}, secret_file=places[1] / "secret", tls_ca=trusted)
    async with served(access=access) as server, client(shown) as transport:

        async def call() -> None:
            link = await transport.connect(server.address, timeout_ms=LONG_MS)
            assert (await link.send(Ping(), timeout_ms=LONG_MS)).message == Done()
            await link.close()

        async def settle() -> None:
            """Until both sides have looked at their files again, with calls all the time."""
            async with asyncio.timeout(LONG_MS / 1000):
                begin = asyncio.get_running_loop().time()
                while asyncio.get_running_loop().time() < begin + 1.2 * LOOK_MS / 1000:
                    await call()

        await call()
        for place in places:
            (place / "secret").rename(place / "secret.old")
            (place / "secret").write_text("new")
            await settle()
        for name in ("server_certificate_file", "server_key_file"):
            getattr(later, name).replace(getattr(certificates, name))
        await settle()
        for place in places:
            (place / "secret.old").unlink()
            await settle()
        with pytest.raises(InvalidRequest, match="does not match this cluster"):
            await let_in(server, Access(secret=b"old", tls_ca=trusted))
        await let_in(server, Access(secret=b"new", tls_ca=later.ca_file))


async def test_a_server_with_one_context_turns_to_newer_certificates(tmp_path):
    first, later = (make_certificates(tmp_path / name, authority=name) for name in ("a", "b"))
    access = Access(tls_cert=first.server_certificate_file, tls_key=first.server_key_file)

    async def greet(_, writer):
        writer.write(b"hello")
        writer.close()

    async def hear(files):
        trusted = client_context(Access(tls_ca=files.ca_file))
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusted)
        try:
            return await reader.read()
        finally:
            writer.close()

    context = lasting_context(access, server_context)
    async with await asyncio.start_server(greet, "127.0.0.1", 0, ssl=context) as server:
        port = server.sockets[0].getsockname()[1]
        assert await hear(first) == b"hello"
        for name in ("server_certificate_file", "server_key_file"):
            getattr(later, name).replace(getattr(first, name))
        assert await hear(later) == b"hello"
        with pytest.raises(ssl.SSLError):
            await hear(first)
