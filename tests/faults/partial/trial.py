"""A cluster under load, with the steps and checks that the cases are made of."""

from __future__ import annotations

import asyncio
import re
import time

from tests.faults.partial.cluster import NAMES
from tests.faults.partial.load import KINDS, Load
from tests.faults.power.disk import Disk
from tests.faults.power.drive import LOSSES

# This only ends a case that hangs. The command judges the pauses.
PATIENCE_S = 120
RETURN_PATIENCE_S = 420
# In release e1953cc0, a broken member got a log back within five seconds.
STAYS_S = 10
LOOK_S = 2
VERDICT = re.compile(r"^.*\bsick\b.*$", re.MULTILINE)


class Trial:
    """A failed check is noted, and the case continues, so that its data is still verified.

    Attributes:
        figures: the seconds and counts that the command prints.
        unready: the names of the members that have been seen not ready.
    """

    def __init__(self, cluster, directory, env, outer_namespace):
        self.cluster, self.members, self.env = cluster, cluster.members, env
        self._directory, self._outer_namespace = directory, outer_namespace
        self.failures, self.figures, self.unready = [], {}, set()
        self.load = self.disk = None
        self._terms, self._shown = {}, ""
        self._began, self._first_terms = time.monotonic(), 0

    def say(self, text):
        print(f"{time.strftime('%X')} {time.monotonic() - self._began:+4.0f} s {text}", flush=True)

    def check(self, is_so, expectation):
        self.say(f"{'holds' if is_so else 'FAILED'}: {expectation}")
        if not is_so:
            self.failures.append(expectation)
        return is_so

    @property
    def assignments(self):
        """How often a log has been assigned since the start."""
        return sum(self._terms.values()) - self._first_terms

    async def start(self, *, is_quorum=False, has_disk=False):
        """Start the cluster and the load, and return the members, with the coordinator first."""
        journals = [self._directory / name / "journal" for name in NAMES] if is_quorum else []
        if has_disk:
            self.disk = Disk(self._directory / "disk", "ext4", self._outer_namespace)
            self.disk.mount(next(iter(LOSSES)), 0)
            journals[0] = self.disk.path / "journal"
        await self.cluster.start(self.env, journals)
        if is_quorum:
            await self.succeeds("cluster", "mode", "quorum", "--yes")
        self.load = await asyncio.to_thread(Load, [member.broker for member in self.members])
        assert await self.until(self._all_lead, "every member leads a log")
        assert await self.flows()
        assert await asyncio.to_thread(self.load.is_spread), "the load does not use every member"
        self._began, self._first_terms = time.monotonic(), self.assignments
        self.load.count_from(self._began)
        self.unready.clear()
        self.say("the case begins")
        return sorted(self.members, key=lambda member: not member.is_coordinator)

    async def finish(self):
        await self.flows()
        self.figures = self.load.pauses | self.figures | {"assignments": self.assignments}
        self.check(all(member.is_running for member in self.members), "no member has exited")
        messages, transactions = await asyncio.to_thread(self.load.verify)
        self.say(f"{messages} messages and {transactions} transactions are stored exactly once")

    async def watch(self, seconds, until=lambda: False):
        """Keep looking at the members, and return whether the condition ended that early."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            await asyncio.gather(*(asyncio.to_thread(member.look) for member in self.members))
            self.unready |= {member.name for member in self.members if not member.is_ready}
            for member in self.members:
                for log, term in member.terms.items():
                    self._terms[log] = max(term, self._terms.get(log, 0))
            if (shown := " | ".join(map(str, self.members))) != self._shown:
                self._shown = shown
                self.say(shown)
            assert not self.load.errors, f"clients gave up: {self.load.errors[:3]}"
            if until():
                return True
            await asyncio.sleep(LOOK_S)
        return False

    async def until(self, condition, expectation, patience_s=PATIENCE_S):
        return self.check(await self.watch(patience_s, condition), expectation)

    async def flows(self, kinds=KINDS):
        """Wait until these clients have finished what they had begun, and some new work."""
        now = time.monotonic()

        def behind():
            return [kind for kind in self.load.behind(now) if kind in kinds]

        await self.watch(PATIENCE_S, lambda: not behind())
        return self.check(not behind(), f"{', '.join(behind() or kinds)} flow")

    async def succeeds(self, *words):
        done = await self.cluster.run(*words)
        assert done.returncode == 0, done.stdout

    async def status_says(self, *patterns):
        """Check that one of the notices below the tables of ``status`` matches all the patterns."""
        for _ in range(4):
            output = (await self.cluster.run("status")).stdout
            notices = output.split("\n\n", 2)[-1].splitlines()
            if found := any(all(re.search(one, line) for one in patterns) for line in notices):
                break
            await self.watch(5)
        self.say(output)
        self.check(found, f"status mentions {' and '.join(patterns)}")

    async def settles(self):
        """Check that the load flows while the fault lasts, and that the logs then stay put."""
        if await self.flows():
            before = self.assignments
            await self.watch(STAYS_S)
            self.check(self.assignments == before, "the logs stay where they are")
            for member in [one for one in self.members if one.is_ready]:
                admits = await asyncio.to_thread(self.load.admits_newcomer, member.broker)
                self.check(admits, f"a new client can start at {member.name}, which is ready")

    async def steps_aside(self, member):
        others = [one for one in self.members if one is not member]

        def is_aside():
            served = {log for one in others for log in one.serving}
            return not member.is_ready and served == set(self._terms)

        if await self.until(is_aside, f"{member.name} is not ready, and the others serve all logs"):
            await self.settles()
            self.check(is_aside(), f"{member.name} stays aside")
        self.check(self.unready <= {member.name}, "the other members stay ready")

    async def recovers(self):
        """Repair the fault, and wait until every member leads a log again."""
        self.cluster.repair()
        self.say("repaired")
        began = time.monotonic()
        await self.until(self._all_lead, "all are ready and lead a log", RETURN_PATIENCE_S)
        self.figures["return"] = time.monotonic() - began

    async def resumes(self):
        """End an outage for everybody. Nothing could flow in it, so pauses count from its end."""
        self.cluster.repair()
        self.say("repaired")
        self.load.count_from(time.monotonic())
        await self.flows()

    def blames_nobody(self, *, assignments=0):
        """Check that there has been no verdict, and that logs were assigned at most so often."""
        output = "".join(member.log_file.read_text() for member in self.members)
        verdicts = VERDICT.findall(output)
        self.check(not verdicts, f"no member is judged sick {verdicts[:1] or ''}")
        self.check(not self.unready, "all members stay ready")
        if assignments is not None:
            self.check(self.assignments <= assignments, f"at most {assignments} logs move")

    def _all_lead(self):
        served = sorted(log for member in self.members for log in member.serving)
        return served == sorted(self._terms) and all(m.is_ready and m.serving for m in self.members)
