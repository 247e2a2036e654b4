"""The faults, and what must hold during and after each."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from contextlib import ExitStack
from functools import partial

from tests.faults.partial.shifted import JUMP
from tests.integration.released_kit import released_env
from tests.processes import running

from woodpecker.bench.distant.distance import Distance
from woodpecker.testing.servers.fault_proxy import Fault, FaultRule

# A member that is going to be blamed has been by then.
LONG_ENOUGH_S = 45
# This outlasts the sessions of the consumers.
OUTAGE_S = 60
FLAP_S = 20
LAST_RELEASE = "06ecce13"

_refusal = partial(FaultRule, fault=Fault.REFUSE_503)
WRITES, ACCESS_DENIED = ("PUT", "POST", "DELETE"), (403, "AccessDenied")
EXPIRED = _refusal(error=(400, "ExpiredToken"))
DENIED = _refusal(error=ACCESS_DENIED)
BLOCKS_DENIED = _refusal(error=ACCESS_DENIED, methods=("PUT",), path_lacks=("/meta/", "/stream/"))
SLOW = FaultRule(fault=Fault.DELAY, delay_ms=4_000)
# None stands for a route that drops all packets.
TROUBLES = {
    "no_route": None,
    "expired": EXPIRED,
    "denied": DENIED,
    "read_only": _refusal(error=ACCESS_DENIED, methods=WRITES),
    "full": _refusal(error=(507, "XMinioStorageFull"), methods=WRITES),
    "large_writes": FaultRule(fault=Fault.DROP, min_bytes=1_000, delay_ms=600_000),
    "slow": SLOW,
}
# In each pair, the first cannot connect to the second. The coordinator is 0.
LINKS = {
    "link_pair": [(1, 2), (2, 1)],
    "link_from_coordinator": [(0, 1)],
    "link_to_coordinator": [(1, 0)],
    "isolated_coordinator": [(0, 1), (1, 0), (0, 2), (2, 0)],
}


def harm(trial, members, rule):
    for member in members:
        if rule is None:
            trial.cluster.lose_bucket(member)
        else:
            member.proxy.add(rule)


def answer_of(rule):
    """Return a pattern for what ``status`` must say about the trouble."""
    is_refusal = rule is not None and rule.fault is Fault.REFUSE_503
    return "|".join(map(str, rule.error)) if is_refusal else "store|bucket"


# --- one member or link ---


async def one_member(rule, index, trial):
    member = (await trial.start())[index]
    harm(trial, [member], rule)
    await trial.steps_aside(member)
    await trial.status_says(member.name, answer_of(rule))
    await trial.recovers()


async def short(trial):
    """Leave out the member's return, which takes another minute."""
    _, member, _ = await trial.start()
    harm(trial, [member], EXPIRED)
    await trial.steps_aside(member)
    trial.cluster.repair()


async def flapping(index, trial):
    member = (await trial.start())[index]
    for _ in range(2):
        trial.cluster.lose_bucket(member)
        await trial.watch(FLAP_S)
        trial.cluster.repair()
        await trial.watch(FLAP_S)
    trial.check(not member.serving, "the third outage finds the member without a log")
    trial.cluster.lose_bucket(member)
    await trial.steps_aside(member)
    await trial.recovers()


async def broken_links(pairs, trial):
    members = await trial.start()
    for one, other in pairs:
        trial.cluster.cut(members[one], members[other])
    await trial.settles()
    trial.check(sum(member.is_ready for member in members) == 2, "exactly one member yields")
    await trial.status_says(members[pairs[0][0]].name)
    await trial.recovers()


async def bad_disk(trial):
    """One journal's disk is slow, then hangs, then is full, and at last fails."""
    await trial.start(is_quorum=True, has_disk=True)
    member, disk = trial.members[0], trial.disk
    for _ in range(4):
        disk.hang()
        await trial.watch(4)
        disk.resume()
        await asyncio.sleep(0.1)
    disk.hang()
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
    await trial.until(lambda: not member.is_ready, f"{member.name} is not ready")
    await trial.status_says(member.name, "[Jj]ournal")


# --- nobody is to blame ---


async def outage(rule, assignments, trial):
    harm(trial, await trial.start(), rule)
    await trial.watch(OUTAGE_S)
    trial.check(trial.assignments <= assignments, f"at most {assignments} logs move meanwhile")
    await trial.status_says(answer_of(rule))
    await trial.resumes()
    trial.blames_nobody(assignments=None)


async def poor_bucket(rule, trial, *, is_quorum=False):
    """Messages flow in spite of everybody's trouble, so their pauses count in full."""
    harm(trial, await trial.start(is_quorum=is_quorum), rule)
    await trial.watch(OUTAGE_S if is_quorum else LONG_ENOUGH_S)
    await trial.flows(["messages"])
    waited_s = trial.load.pauses["messages"]
    await trial.resumes()
    trial.figures["messages"] = max(waited_s, trial.load.pauses["messages"])
    trial.blames_nobody()


async def clock_jump(trial):
    _, member, _ = await trial.start()
    os.kill(member.pid, JUMP)
    await trial.watch(FLAP_S)
    await trial.status_says(member.name, "clock")
    os.kill(member.pid, JUMP)
    await trial.watch(FLAP_S)
    trial.blames_nobody()


async def undisturbed(trial):
    await trial.start()
    await trial.watch(LONG_ENOUGH_S)
    trial.blames_nobody()


async def flood(trial):
    """Only one member is flooded, so that the others do much better. Balancing may move logs."""
    await trial.start()
    flooding = asyncio.ensure_future(asyncio.to_thread(trial.load.flood, LONG_ENOUGH_S))
    await trial.until(flooding.done, "the flood is stored")
    trial.say(f"the flood had {await flooding} messages")
    trial.blames_nobody(assignments=None)


async def busy_machine(trial):
    await trial.start()
    with ExitStack() as stack:
        for _ in range(2 * len(os.sched_getaffinity(0))):
            stack.enter_context(running([sys.executable, "-c", "while True: pass"]))
        await trial.watch(LONG_ENOUGH_S)
    trial.blames_nobody()


async def rolling_upgrade(trial, release=LAST_RELEASE):
    """A new coordinator leads beside an old member, also while everybody's bucket is slow."""
    new, trial.env = trial.env, released_env(release)
    first, second, last = await trial.start()

    async def restart(member, env):
        await member.stop()
        await member.start_with(env)
        await trial.recovers()
        await trial.flows()

    await restart(second, new)
    await restart(first, new)
    if last.is_coordinator:
        await restart(last, trial.env)
    trial.check(not last.is_coordinator, "a new member coordinates")
    terms = last.terms
    harm(trial, trial.members, SLOW)
    await trial.watch(FLAP_S)
    trial.cluster.repair()
    await trial.watch(FLAP_S)
    trial.check(last.terms == terms, "the old member keeps its log")
    await restart(last, new)
    await trial.succeeds("cluster", "upgrade")
    trial.blames_nobody(assignments=None)


def _at(index, suffix):
    cases = {name + suffix: partial(one_member, rule, index) for name, rule in TROUBLES.items()}
    return {f"flapping{suffix}": partial(flapping, index), **cases}


GROUPS = {
    "member": _at(1, ""),
    "coordinator": _at(0, "_coordinator"),
    "links": {name: partial(broken_links, pairs) for name, pairs in LINKS.items()},
    "everybody": {
        "all_no_route": partial(outage, None, 0),
        "all_expired": partial(outage, EXPIRED, 0),
        "all_denied": partial(outage, DENIED, 0),
        "all_blocks_denied": partial(outage, BLOCKS_DENIED, 24),
        "all_throttled": partial(poor_bucket, _refusal(probability=0.3)),
        "all_slow": partial(poor_bucket, SLOW),
        "quorum_outage": partial(poor_bucket, None, is_quorum=True),
    },
    "harmless": {
        "rolling_upgrade": rolling_upgrade,
        "upgrade_from_e1953cc0": partial(rolling_upgrade, release="e1953cc0"),
        "bad_disk": bad_disk,
        "clock_jump": clock_jump,
        "jitter": undisturbed,
        "flood": flood,
        "busy_machine": busy_machine,
    },
}
CASES = {name: case for group in GROUPS.values() for name, case in group.items()} | {"short": short}
# These cases have a distant bucket.
DISTANCES = {"jitter": Distance(straggler_share=0.05), "flood": Distance()}
