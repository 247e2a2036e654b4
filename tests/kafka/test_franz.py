"""The group and transaction tests of franz-go, as its makers wrote them, on three members.

Meanwhile members are killed or drained, or logs are moved. The tests chain groups whose members
come and go, and fail if a record is lost, repeated or out of order.
"""

import asyncio
import itertools
import json
import os
import re
import time
from itertools import product

import pytest
from tests.integration.cluster.test_members import Cluster
from tests.kafka.conftest import built_by_go
from tests.kafka.test_cluster import start_for_kafka
from tests.processes import running_async
from tests.tiers import size

PACKAGE = "github.com/twmb/franz-go/pkg/kgo"
BALANCERS = ("range", "cooperative-sticky", "cooperative-sticky/static")
CONSUMER_PROTOCOL = ("range/848", "sticky/848", "sticky/848/static")
PAUSE_S = 3
# The tests ignore it if a stopped member cannot leave its group in time. It then keeps its
# partitions for a session. As in Kafka, each new coordinator starts that session again, so the
# strikes must end for the tests to finish.
OVERDUE_S = size(20, full=150)
ATTEMPTS = 4
CUT_OFF = re.compile(
    "(unable to join group session|commit transaction offsets): (unable to dial|EOF)"
    "|but did not reply with that broker in the broker list"
)
MOVING = re.compile(
    "unexpected transactional produce err: LEADER_NOT_AVAILABLE"
    "|unable to join group session: (NOT_COORDINATOR|COORDINATOR_NOT_AVAILABLE)"
)


async def kill(cluster, number):
    victim = cluster.members[number % 3]
    await victim.kill()
    await asyncio.sleep(PAUSE_S)
    await victim.start()


async def move(cluster, number):
    await cluster.shell("assignment", "move", f"p{number % 3}")


async def drain(cluster, number):
    name = f"member-{number % 3 + 1}"
    await cluster.shell("node", "drain", name, "--wait")
    await cluster.shell("node", "cancel-drain", name)


async def run_under_strikes(program, test, strike, directory, notify):
    """Runs the tests once, on a new cluster. Returns their exit code and output."""
    directory.mkdir()
    argv = [program, "-test.v", "-test.run", f"^{test}$", "-test.timeout", "5m"]
    if strike is kill:
        # With the consumer protocol, franz-go reports a dead coordinator as an error of the poll.
        argv += ["-test.skip", "/./848"]
    cluster, output = Cluster(directory), directory / "kgo.log"
    try:
        seeds = ",".join(await start_for_kafka(cluster))
        logs = json.loads(await cluster.shell("--output", "json", "assignment", "list"))
        await cluster.shell("channel", "create", "probe", "--partitions", str(len(logs)))
        env = os.environ | {"KGO_SEEDS": seeds, "KGO_TEST_RECORDS": size("10000", full="50000")}
        env["KGO_TEST_RF"] = "1"  # the cluster's mode is file, which refuses more
        overdue_s = time.monotonic() + OVERDUE_S
        async with running_async(argv, env=env, stdout=output, stderr=output) as running:
            for strikes in itertools.count():
                await asyncio.sleep(PAUSE_S)
                if running.returncode is not None:
                    break
                if time.monotonic() > overdue_s:
                    notify(f"finished undisturbed after {strikes} strikes")
                    await running.wait()
                    break
                await strike(cluster, strikes)
                # This waits until every log has a leader again. On a busy machine, the next strike
                # would otherwise come first, and some logs would be unavailable for whole sessions.
                await cluster.shell("consume", "probe")
    finally:
        await asyncio.gather(*(member.stop() for member in cluster.members))
    said = [line.strip() for line in output.read_text().splitlines() if not line.startswith("[")]
    assert strikes
    return running.returncode, said


def inconclusive_error(strike, said):
    """Returns the error at which the run stopped, if a correct broker can cause it too.

    franz-go reports these errors and continues, but its tests stop at any error:

    - After a kill, it does not always retry a join or a commit that meets the dead broker,
      or that is sent to a broker which another one does not list at that moment.
    - If it aborts a transaction while a partition has no leader, it blames the missing leader.
    - A join follows a coordinator that has moved only within one session timeout of the first
      attempt, although a rebalance may take longer.
    """
    first = next((line for line in said if line.startswith("testConsumer sendErr")), "")
    return first if MOVING.search(first) or (strike is kill and CUT_OFF.search(first)) else None


@pytest.mark.slow
@pytest.mark.timeout(1500)
@pytest.mark.parametrize(
    ("strike", "test"), list(product([kill, move, drain], ["TestGroupETL", "TestTxnEtl"]))
)
async def test_groups_of_franz_go(test, strike, tmp_path, record_property):
    def notify(text):
        record_property("notice", f"{test} under {strike.__name__} {text}")

    program = await asyncio.to_thread(built_by_go, tmp_path / "kgo", "test", "-c", PACKAGE)
    for attempt in range(ATTEMPTS):
        code, said = await run_under_strikes(program, test, strike, tmp_path / str(attempt), notify)
        if code == 0 or not (error := inconclusive_error(strike, said)):
            break
        notify(f"was repeated after: {error}")
    assert code == 0, "\n".join(said[:50])
    for balancer in BALANCERS if strike is kill else BALANCERS + CONSUMER_PROTOCOL:
        assert any(line.startswith(f"--- PASS: {test}/{balancer} ") for line in said)
