"""A running client outlasts what operators do to etcd: new nodes, certificates and logins."""

import asyncio
import re
import socket
from contextlib import asynccontextmanager

import pytest
from tests.integration.cluster_kit import quick_command
from tests.kit.servers.certificates import make_certificates
from tests.kit.servers.etcd import EtcdCluster

import woodpecker as wp
from woodpecker.base.host.direct_http import open_directly
from woodpecker.base.host.programs import HOW_TO_GET_ETCD, find_etcd, find_newer_etcd
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata.etcd import EtcdLogin, EtcdMetadata, EtcdTls
from woodpecker.testing.servers.relay import Relay

KEY = "meta/log/orders"
LOGIN = EtcdLogin(user="pecker", password="s3cret")
PATIENCE_MS = 20_000

if find_etcd() is None:
    pytest.skip(HOW_TO_GET_ETCD, allow_module_level=True)


@pytest.fixture(params=["system", pytest.param("newest", marks=pytest.mark.slow)])
def new_etcd(request, tmp_path):
    binary = find_etcd() if request.param == "system" else find_newer_etcd()
    if binary is None:
        pytest.skip("needs the etcd of `make servers`")
    return lambda name="etcd", **more: EtcdCluster(tmp_path / name, binary=binary, **more)


@asynccontextmanager
async def opened(endpoints, **options):
    store = EtcdMetadata(endpoints, "wal", SystemRuntime(), timeout_ms=PATIENCE_MS, **options)
    try:
        yield store
    finally:
        await store.close()


def address_of(member):
    host, _, port = member.endpoint.rpartition(":")
    return host, int(port)


def balancer(member):
    return Relay(address_of(member), listener=socket.create_server(("127.0.0.1", 0)))


def metric(member, pattern):
    with open_directly(member.health_url.replace("health", "metrics"), timeout_s=20) as page:
        return float(re.search(rf"(?m)^{pattern}\S* (\S+)", page.read().decode())[1])


async def restart(member):
    member.kill()
    member.start()
    await asyncio.to_thread(member.wait_ready)


async def test_an_endpoint_of_another_cluster_is_skipped_and_named(new_etcd, tmp_path, caplog):
    store = str(tmp_path / "store")
    with new_etcd() as ours, new_etcd("empty") as empty:
        async with wp.connect(store, metadata=f"etcd://{ours.endpoints[0]}/wal") as client:
            await client.create_log("orders")
        both = f"etcd://{empty.endpoints[0]},{ours.endpoints[0]}/wal?timeout_ms={PATIENCE_MS}"
        named = f"etcd at {empty.endpoints[0]} does not hold this store"
        async with wp.connect(store, metadata=both, background=False) as client:
            assert await client.list_logs() == ["orders"]
            assert named in caplog.text
            ours.members[0].kill()
            listing = asyncio.create_task(client.list_logs())
            await restart(ours.members[0])
            assert await listing == ["orders"]
        last = f"etcd://{ours.endpoints[0]},{empty.endpoints[0]}/wal"
        assert named.encode() in quick_command("--store", store, "--metadata", last, "doctor")


@pytest.mark.parametrize("holds", ["nothing", pytest.param("a store", marks=pytest.mark.slow)])
async def test_nothing_is_sent_to_another_cluster_at_the_same_address(new_etcd, tmp_path, holds):
    with new_etcd() as ours, new_etcd("other") as other:
        if holds == "a store":
            async with wp.connect(tmp_path / "b", metadata=f"etcd://{other.endpoints[0]}/wal"):
                pass
        async with balancer(ours.members[0]) as relay:
            url = f"etcd://127.0.0.1:{relay.port}/wal?timeout_ms=3000"
            async with wp.connect(tmp_path / "a", metadata=url, background=False) as client:
                await client.create_log("orders")
                relay.target = address_of(other.members[0])
                ours.members[0].kill()
                with pytest.raises(wp.Unavailable, match="does not hold this store"):
                    await client.list_logs()
                await restart(ours.members[0])
                relay.target = address_of(ours.members[0])
                assert await client.list_logs() == ["orders"]


async def test_one_address_is_connected_again_when_its_node_has_no_leader(new_etcd):
    # The second cluster stands for the healthy majority, to which new connections go.
    with new_etcd(members=2) as split, new_etcd("healthy") as healthy:
        async with (
            balancer(split.members[0]) as relay,
            opened([f"127.0.0.1:{relay.port}"]) as store,
        ):
            await store.get(KEY)
            relay.target = address_of(healthy.members[0])
            split.members[1].kill()
            async with asyncio.timeout(PATIENCE_MS / 1000):
                while metric(split.members[0], "etcd_server_has_leader"):
                    await asyncio.sleep(0.1)
            version = await store.put(KEY, b"one", expect=None)
            assert (await store.get(KEY)).version == version


async def test_renewed_certificates_are_read_even_after_a_half_written_file(new_etcd, tmp_path):
    files = make_certificates(tmp_path / "tls")
    tls = EtcdTls(
        ca_file=files.ca_file,
        certificate_file=files.client_certificate_file,
        key_file=files.client_key_file,
    )
    with new_etcd(certificates=files) as etcd:
        async with opened(etcd.endpoints, tls=tls) as store:
            files.client_key_file.write_text("-----BEGIN")
            await store.put(KEY, b"one", expect=None)
            make_certificates(tmp_path / "tls")
            await restart(etcd.members[0])
            assert (await store.get(KEY)).value == b"one"


async def test_a_login_may_be_handed_out_before_etcd_asks_for_it(new_etcd, tmp_path, caplog):
    with new_etcd() as etcd:
        url = f"etcd://{LOGIN.user}:{LOGIN.password}@{etcd.endpoints[0]}/wal"
        async with wp.connect(tmp_path / "store", metadata=url):
            assert "authentication is not enabled" in caplog.text
        told = quick_command("--store", str(tmp_path / "store"), "--metadata", url, "doctor")
        assert b"etcd requires no login" in told
        async with opened(etcd.endpoints, login=LOGIN) as store:
            version = await store.put(KEY, b"one", expect=None)
            waiting = asyncio.create_task(store.wait_change(KEY, version, 3_600_000))
            await asyncio.to_thread(etcd.enable_login, LOGIN.user, LOGIN.password, prefix="wal/")
            await store.put(KEY, b"two", expect=version)
            await asyncio.wait_for(waiting, PATIENCE_MS / 1000)


async def test_concurrent_calls_share_one_login(new_etcd):
    def logins():
        return metric(etcd.members[0], 'grpc_server_started_total{grpc_method="Authenticate"')

    with new_etcd() as etcd:
        etcd.enable_login(LOGIN.user, LOGIN.password, prefix="wal/")
        async with opened(etcd.endpoints, login=LOGIN) as store:
            for _ in range(2):
                before = logins()
                await asyncio.gather(*(store.get(KEY) for _ in range(20)))
                assert logins() - before == 1
                etcd.end_logins(LOGIN.user, LOGIN.password)
