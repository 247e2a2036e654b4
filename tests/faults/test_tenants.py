"""Two tenants on one cluster: what one does, the other neither sees nor feels, through no port, also while members die.

Prints how long one tenant's messages and questions took alone, beside the other's flood, and while a member dies
(``-s`` shows it: median / 99th percentile), and how fast the other could write.
"""

import asyncio
import time

import pytest
from tests.faults.tenants import Ports, Tenant
from tests.integration.cluster.test_members import Cluster
from tests.kit.servers.certificates import make_certificates

from woodpecker.testing.servers.process import free_port

pytestmark = pytest.mark.timeout(300)

PHASE_S = 6.0
RATE = "1MB/s"


def with_all_ports(cluster: Cluster) -> Ports:
    """Each member serves gRPC and Kafka over TLS, to whoever has a key, and the console."""
    files = make_certificates(cluster.directory / "tls")
    kafka = []
    for member in cluster.members:
        kafka.append(f"{member.address.rpartition(':')[0]}:{free_port()}")
        member.argv = [
            *member.argv,
            *("--kafka", kafka[-1], "--client-certificates", "off"),
            *("--tls-ca", str(files.ca_file), "--tls-cert", str(files.server_certificate_file)),
            *("--tls-key", str(files.server_key_file)),
        ]
    return Ports(
        grpc=[member.address for member in cluster.members],
        kafka=",".join(kafka),
        http=[member.http for member in cluster.members],
        ca_file=str(files.ca_file),
    )


@pytest.mark.slow
async def test_two_tenants_do_not_meet(tmp_path) -> None:
    cluster = Cluster(tmp_path)
    ports = with_all_ports(cluster)
    try:
        await cluster.start()
        keys = []
        for name in ("a", "b"):
            rights = [
                word for flag in ("--read", "--write", "--manage") for word in (flag, f"{name}.*")
            ]
            keys.append((await cluster.shell("user", "add", name, *rights)).strip())
        await cluster.shell("quota", "set", "b.*", "--rate", RATE)
        await asyncio.sleep(5)  # it counts everywhere
        calm = Tenant(ports, keys[0], "a", "b", 100)
        await asyncio.sleep(3)
        await calm.phase("alone", PHASE_S)
        loud = Tenant(ports, keys[1], "b", "a", 100_000)
        await cluster.shell("user", "renew-secret")
        before, began_s = loud.sent_bytes, time.monotonic()
        await calm.phase("beside a flood", PHASE_S)
        rate = (loud.sent_bytes - before) / (time.monotonic() - began_s)
        print(f"the flood: {rate / 1e6:.2f} MB/s of {RATE}")  # noqa: T201  its figures
        changing = asyncio.ensure_future(
            calm.phase("while a member dies and grants change", PHASE_S)
        )
        victim = cluster.members[0]
        await victim.kill()
        for deed in ("grant", "revoke"):
            await cluster.shell("user", deed, "b", "read", "c.*")
        await victim.start()
        await changing
        await asyncio.gather(calm.stop(), loud.stop())
    finally:
        await asyncio.gather(*(member.stop() for member in cluster.members))
