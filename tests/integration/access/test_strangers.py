"""No port of any server serves another machine that has no credentials, unless it is told to.

Each server runs in a network namespace of its own, and ``stranger.py`` in another. The ports are
those that the kernel lists, and the requests those that the code has. A new port or request fails
this test until it is listed here, or in the table of ``test_permissions.py``.
"""

import asyncio
import json
import re
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager
from ipaddress import ip_address
from pathlib import Path

import pytest
from tests.docs.pages import ROOT
from tests.integration.access import test_permissions
from tests.kit.servers.network import Network, why_not
from tests.processes import COMMAND, clean_env, running

import woodpecker as wp
from woodpecker.app.streaming import access_of

PATIENCE_S = 180
STRANGER, OPEN = "stranger", "open member"
STANDALONE = """
import signal, sys, woodpecker as wp
with wp.blocking.connect(sys.argv[1]) as store, wp.blocking.streaming.Standalone(store, kafka_port=0):
    print("ready", flush=True)
    signal.pause()
"""
HTTP = "--http {host}:7400"
CLIENTS = f"--direct-port 7200 --kafka 0.0.0.0:9092 {HTTP} --console-hosts {{host}} --console write"
MEMBER = f"up --advertise {{host}} --dir {{directory}} --expected-nodes 1 {CLIENTS}"
SERVING = {7200: "direct", 7300: "native", 7400: "http", 9092: "kafka"}
WORKER = {7201: "direct", 7301: "native", 9093: "kafka"}
# The store of each server, its command, and the ports that it may have beyond loopback.
SERVERS = {
    "single server": ("single", f"up --host {{host}} --workers 2 {CLIENTS}", SERVING | WORKER),
    "member": ("members", MEMBER, SERVING | {7100: "journal"}),
    OPEN: ("open", f"{MEMBER} --allow-anonymous", SERVING | {7100: "journal"}),
    "streaming node": ("parts", f"node serve --node a --listen {{host}}:7300 {CLIENTS}", SERVING),
    "coordinator": ("parts", f"coordinator serve --listen {{host}}:7300 {HTTP}", {7300: "native", 7400: "http"}),
    "LogStore node": ("logs", f"logstore serve --node a --dir {{directory}} --listen {{host}}:7100 {HTTP}", {7100: "journal", 7400: "http"}),
    "console": ("logs", "ui", {}),
    "trial cluster": ("", "dev cluster --dir {directory} --nodes 2", {}),
    "test broker": ("", "dev kafka", {}),
    "Standalone": ("embedded", "", {}),
}  # fmt: skip

# What a stranger may use. The console's files hold no data, and the two pages hold no names.
PUBLIC = {
    "kafka": {"ApiVersions", "SaslHandshake", "SaslAuthenticate"},
    "http": {"/healthz", "/readyz", "/metrics", "/status", "/", "/api/v1/openapi.json"},
}
WITH_LOGINS = {
    protocol: {row.split()[0] for row in rows} for protocol, rows in test_permissions.TABLE.items()
}
REQUESTS = {
    "native": WITH_LOGINS["grpc"] | {"reflection"},
    "kafka": WITH_LOGINS["kafka"],
    "http": WITH_LOGINS["http"] | PUBLIC["http"],
    "journal": {"Append", "Advance", "Fence", "Repair", "Upload", "Read", "Find", "GetObject", "Tell",
                "Prove", "GetStatus", "ListSegments", "Ping", "Hello", "Scrub"},
    "direct": {"ticket"},
    "loopback": {"connection"},
}  # fmt: skip
# Nothing else in the product can listen. In particular, mirrors and Iceberg sinks have no port.
LISTENERS = {
    "base/host/rendezvous.py",  # A Unix socket: see ``sharing/test_other_users.py``.
    "base/host/ports.py",  # It reserves ports on loopback.
    "kafka/connection/acceptor.py",
    "log/rpc/tcp_server.py",
    "server/http.py",
    "server/roles/member.py",  # It tries whether an address is the machine's own.
    "streaming/transport/direct_port.py",
    "streaming/transport/grpc_server.py",
    "streaming/transport/grpc_trial.py",  # It tries the installed gRPC on loopback.
}


def test_only_the_listed_modules_can_listen():
    source = ROOT / "src/woodpecker"
    listens = re.compile(
        r"create_server\(|start_(http_)?server\(|secure_port\(|HTTPServer|socket\.bind\(|\.bind\(\(|\.listen\(BACKLOG"
    )
    found = {
        str(one.relative_to(source))
        for one in source.rglob("*.py")
        if listens.search(one.read_text())
    }
    assert {one for one in found if not one.startswith(("testing/", "bench/"))} == LISTENERS


def listening(pid):
    """Return the ports in a process's namespace, and for each whether it is on loopback."""
    found = {}
    for table in Path(f"/proc/{pid}/net").glob("tcp*"):
        for _, local, _, state, *_ in map(str.split, table.read_text().splitlines()[1:]):
            words, _, port = local.partition(":")
            packed = b"".join(
                int(one, 16).to_bytes(4, sys.byteorder) for one in re.findall(".{8}", words)
            )
            address = ip_address(packed)
            if state == "0A":
                is_loopback = (getattr(address, "ipv4_mapped", None) or address).is_loopback
                found[int(port, 16)] = is_loopback and found.get(int(port, 16), True)
    return found


async def start(stack, network, directory, name):
    """Start a server, and return its ports as ``stranger.py`` takes them."""
    store, words, ports = SERVERS[name]
    host, place = network.host(name), directory / name.replace(" ", "-")
    argv = [*COMMAND, *words.format(host=host.address, directory=place).split()]
    if name == "Standalone":
        argv = [sys.executable, "-c", STANDALONE, str(directory / store)]
    env = clean_env(**{"WOODPECKER_STORE": str(directory / store)} if store else {})
    out, log = place.with_suffix(".out"), place.with_suffix(".log")
    process = stack.enter_context(
        running(host.command(argv), env=env, stdout=out, stderr=log, pass_fds=host.pass_fds)
    )
    while not (out.read_text() and (found := listening(process.pid))):
        assert process.poll() is None, log.read_text()
        await asyncio.sleep(0.1)
    assert {port for port, is_loopback in found.items() if not is_loopback} == set(ports), name
    return [(ports.get(port, "loopback"), host.address, port) for port in found]


async def served(network, ports):
    """Return what a stranger gets beyond the public requests, by server and port."""
    host, flat = network.host(STRANGER), [(name, one) for name in ports for one in ports[name]]
    argv = [
        sys.executable,
        "-m",
        "tests.integration.access.stranger",
        json.dumps([one for _, one in flat]),
    ]
    # The child is tied to the thread that starts it, which waits for it here.
    done = await asyncio.to_thread(
        subprocess.run, host.command(argv), pass_fds=host.pass_fds, cwd=ROOT, env=clean_env(),
        capture_output=True, text=True, check=False, timeout=PATIENCE_S,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    found = {}
    for (name, (protocol, _, port)), tried in zip(flat, json.loads(done.stdout), strict=True):
        assert set(tried) == REQUESTS[protocol]
        if got := {one for one in tried if tried[one]} - PUBLIC.get(protocol, set()):
            found[name, port] = got
    return found


async def add_user(store):
    async with wp.connect(store, background=False) as client:
        await access_of(client).add_key("shop", with_key=True)


@asynccontextmanager
async def all_servers(directory, *, with_users):
    """Start every server, and yield the network, the ports and the stores."""
    if reason := why_not():
        pytest.skip(reason)
    stores = [directory / name for name in {store for store, _, _ in SERVERS.values() if store}]
    for store in stores:
        async with wp.connect(store, background=False):
            pass
        if with_users:
            await add_user(store)
    with Network([STRANGER, *SERVERS]) as network, ExitStack() as stack:
        async with asyncio.timeout(2 * PATIENCE_S):
            started = await asyncio.gather(
                *(start(stack, network, directory, name) for name in SERVERS)
            )
            yield network, dict(zip(SERVERS, started, strict=True)), stores


@pytest.mark.timeout(3 * PATIENCE_S)
async def test_no_port_serves_a_stranger_unless_the_service_is_open_and_has_no_users(tmp_path):
    async with all_servers(tmp_path, with_users=False) as (network, ports, stores):
        # The open member also shows that every one of these requests is well formed.
        assert await served(network, ports) == {
            (OPEN, 7100): REQUESTS["journal"],
            (OPEN, 7300): REQUESTS["native"],
            (OPEN, 9092): REQUESTS["kafka"] - PUBLIC["kafka"],
        }
        await asyncio.gather(*map(add_user, stores))
        while (found := await served(network, ports)) and {name for name, _ in found} == {OPEN}:
            pass  # It has not read the new rules yet.
        assert found == {}


@pytest.mark.timeout(3 * PATIENCE_S)
async def test_no_port_of_a_server_that_starts_with_users_serves_a_stranger(tmp_path):
    async with all_servers(tmp_path, with_users=True) as (network, ports, _):
        assert await served(network, ports) == {}
