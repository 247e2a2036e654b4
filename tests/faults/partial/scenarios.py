"""Breaks a link, a disk or a way to the bucket, and checks who steps aside and returns.

The members run in network namespaces, which need root. The command also fails if a client waits
for more than 45 seconds.
"""

import asyncio
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from functools import partial

from confluent_kafka import Producer
from tests.faults import namespaces
from tests.faults.partial.shifted import JUMP
from tests.faults.partial.trial import PATIENCE_S, SCRATCH, on_hosts
from tests.faults.power.disk import Disk
from tests.faults.power.drive import LOSSES
from tests.faults.surroundings import begin_with, upgrade
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.run import TIED
from tests.kit.servers.fault_proxy import Fault, FaultRule
from tests.kit.servers.network import why_not
from tests.processes import running

from woodpecker.bench.distant.distance import Distance

# A member that is going to be blamed has been by then.
LONG_ENOUGH_S = 45
# This outlasts the sessions of the consumers.
OUTAGE_S = 60
FLAP_S = 20

_refusal = partial(FaultRule, fault=Fault.REFUSE_503)
WRITES, ACCESS_DENIED = ("PUT", "POST", "DELETE"), (403, "AccessDenied")
BLOCKS_DENIED = _refusal(error=ACCESS_DENIED, methods=("PUT",), path_lacks=("/meta/", "/stream/"))
SLOW = FaultRule(fault=Fault.DELAY, delay_ms=4_000)
TOTAL = {
    "no-route": None,
    "expired": _refusal(error=(400, "ExpiredToken")),
    "denied": _refusal(error=ACCESS_DENIED),
}
TROUBLES = TOTAL | {
    "read-only": _refusal(error=ACCESS_DENIED, methods=WRITES),
    "full": _refusal(error=(507, "XMinioStorageFull"), methods=WRITES),
    "large-writes": FaultRule(fault=Fault.DROP, min_bytes=1_000, delay_ms=600_000),
    "slow": SLOW,
}
OUTAGES = TOTAL | {"blocks-denied": BLOCKS_DENIED}
BEARABLE = {"throttled": _refusal(probability=0.3), "slow": SLOW, "no-route": None}
# In each pair, the first cannot connect to the second. The coordinator is 0.
LINKS = {
    "pair": [(1, 2), (2, 1)],
    "from-coordinator": [(0, 1)],
    "to-coordinator": [(1, 0)],
    "around-coordinator": [(0, 1), (1, 0), (0, 2), (2, 0)],
}
PRODUCERS = ("kafka", "native", "compacted")
COORDINATOR = flag("--coordinator", False, "strike the coordinator instead of another member")
SHORT = flag("--short", False, "leave out the member's return, which takes another minute")
PATIENCE = flag("--patience", PATIENCE_S, "the seconds that the member has to step aside")

networked = partial(scenario, why_not=why_not)


def answer_of(rule):
    """Return a pattern for what ``status`` must say about the trouble."""
    is_refusal = rule is not None and rule.fault is Fault.REFUSE_503
    return "|".join(map(str, rule.error)) if is_refusal else "store|bucket"


# --- one member or link ---


@networked(flag("--trouble", "expired", choices=TROUBLES), COORDINATOR, SHORT, PATIENCE)
async def sick_member(run, trouble, coordinator, short, patience):
    """Spoil one member's way to the bucket."""
    async with on_hosts(run) as trial:
        member = trial.members[0 if coordinator else 1]
        trial.harm([member], TROUBLES[trouble])
        await trial.steps_aside(member, patience)
        if not short:
            await trial.status_says(member.name, answer_of(TROUBLES[trouble]))
            await trial.recovers()


@networked(COORDINATOR)
async def flapping(run, coordinator):
    """Let one member's route to the bucket come and go."""
    async with on_hosts(run) as trial:
        member = trial.members[0 if coordinator else 1]
        for _ in range(2):
            trial.harm([member], None)
            await trial.watch(FLAP_S)
            trial.repair()
            await trial.watch(FLAP_S)
        run.check(not trial.serving[member], "the third outage finds the member without a log")
        trial.harm([member], None)
        await trial.steps_aside(member)
        await trial.recovers()


@networked(flag("--links", "pair", choices=LINKS))
async def broken_links(run, links):
    """Cut connections between members that all still reach the bucket."""
    async with on_hosts(run) as trial:
        for one, other in LINKS[links]:
            trial.cut(trial.members[one], trial.members[other])
        await trial.settles()
        run.check(len(trial.ready) == 2, "exactly one member yields")
        await trial.status_says(trial.members[LINKS[links][0][0]].name)
        await trial.recovers()


@networked(launcher=namespaces.launch)
async def bad_disk(run):
    """Let one journal's disk be slow, hang, fill up and fail."""
    disk = Disk(run.directory / "disk", "ext4", namespaces.outer_mounts())
    disk.mount(next(iter(LOSSES)), 0)
    async with on_hosts(run, journals=(disk.path / "journal", True, True)) as trial:
        # A process that waits for a hanging disk cannot be killed.
        run.stack.callback(disk.resume)
        member = trial.cluster.members[0]
        for _ in range(4):
            disk.hang()
            await trial.watch(4)
            disk.resume()
            await asyncio.sleep(0.1)
        disk.hang()
        run.struck("disk hangs")
        await trial.watch(FLAP_S)
        await trial.flows()
        await trial.status_says(member.name, "[Jj]ournal")
        disk.resume()
        await trial.recovers()
        fill = ["fallocate", "--length", "7G", disk.path / "filler"]
        filled = await asyncio.to_thread(subprocess.run, fill, capture_output=True, text=True)
        assert "No space left" in filled.stderr, filled.stderr
        await trial.watch(10)
        await trial.flows()
        await asyncio.to_thread(disk.fail)
        await trial.until(lambda: member not in trial.ready, f"{member.name} is not ready")
        await trial.status_says(member.name, "[Jj]ournal")


# --- nobody is to blame ---


@networked(flag("--trouble", "no-route", choices=OUTAGES))
async def lost_bucket(run, trouble):
    """Take the bucket from all members for a minute."""
    rule = OUTAGES[trouble]
    most = 24 if rule is BLOCKS_DENIED else 0
    # A producer that waits through the outage must resume by itself, so none is replaced.
    async with on_hosts(run, stalled_s=10 * OUTAGE_S) as trial:
        trial.harm(trial.members, rule)
        await trial.watch(OUTAGE_S)
        run.check(trial.assignments <= most, f"at most {most} logs move meanwhile")
        await trial.status_says(answer_of(rule))
        await trial.resumes()
        trial.blames_nobody(may_move=True)


@networked(flag("--trouble", "slow", "with no-route, members have journals", choices=BEARABLE))
async def poor_bucket(run, trouble):
    """Give all members a trouble with the bucket in spite of which producers continue."""
    is_quorum = trouble == "no-route"
    async with on_hosts(run, journals=[is_quorum] * 3) as trial:
        trial.harm(trial.members, BEARABLE[trouble])
        await trial.watch(OUTAGE_S if is_quorum else LONG_ENOUGH_S)
        await trial.flows(PRODUCERS)
        trial.judge_pauses(PRODUCERS)
        await trial.resumes()
        trial.blames_nobody()


@networked()
async def clock_jump(run):
    """Move one member's clock ten minutes ahead, and back again."""
    async with on_hosts(run) as trial:
        member = trial.members[1]
        os.kill(member.pid, JUMP)
        run.struck("clock jumps")
        await trial.watch(FLAP_S)
        await trial.status_says(member.name, "clock")
        os.kill(member.pid, JUMP)
        await trial.watch(FLAP_S)
        trial.blames_nobody()


@networked()
async def jitter(run):
    """Let one request in twenty to a distant bucket straggle."""
    async with on_hosts(run, distance=Distance(straggler_share=0.05)) as trial:
        run.struck("requests straggle")
        await trial.watch(LONG_ENOUGH_S)
        trial.blames_nobody()


@networked()
async def flood(run):
    """Flood one partition, so that the other members do much better than its leader."""

    def send(plan):
        options = {"queue.buffering.max.kbytes": 64 << 10, "batch.num.messages": 4}
        producer, value = Producer(plan.kafka_options(options)), os.urandom(1500)
        until_s = time.monotonic() + LONG_ENOUGH_S
        while time.monotonic() < until_s:
            try:
                producer.produce(SCRATCH, value, partition=0)
            except BufferError:
                producer.poll(0.05)
        assert not producer.flush(PATIENCE_S), "the flood was not stored"

    async with on_hosts(run, distance=Distance()) as trial:
        flooding = run.spawn(asyncio.to_thread(send, trial.load.plan))
        run.struck("flood")
        await trial.until(flooding.done, "the flood is stored")
        trial.blames_nobody(may_move=True)


@networked()
async def busy_machine(run):
    """Let other processes compete for every core."""
    async with on_hosts(run) as trial:
        with ExitStack() as stack:
            for _ in range(2 * len(os.sched_getaffinity(0))):
                stack.enter_context(running(TIED.command([sys.executable, "-c", "while 1: pass"])))
            run.struck("cores taken")
            await trial.watch(LONG_ENOUGH_S)
        trial.blames_nobody()


@networked()
async def upgrade_on_slow_bucket(run):
    """Let a new coordinator lead beside a released member while everybody's bucket is slow."""
    begin_with(run)
    async with on_hosts(run) as trial:
        first, second, last = trial.members

        async def survives(restart):
            await restart
            await trial.recovers()
            await trial.flows()

        await survives(upgrade(second))
        await survives(upgrade(first))
        if last in trial.coordinating:
            await survives(last.restart())
        run.check(last not in trial.coordinating, "a new member coordinates")
        terms = trial.terms[last]
        trial.harm(trial.members, SLOW)
        await trial.watch(FLAP_S)
        trial.repair()
        await trial.watch(FLAP_S)
        run.check(trial.terms[last] == terms, "the old member keeps its log")
        await survives(upgrade(last))
        await trial.cluster.command("cluster", "upgrade")
        trial.blames_nobody(may_move=True)
