"""Takes backups while the load runs, and checks what they restore."""

from collections import defaultdict
from dataclasses import replace
from unittest.mock import patch

from tests.kit.rig import checker
from tests.kit.rig.history import Rows
from tests.kit.rig.native_clients import record_of
from tests.kit.rig.plan import EXPIRING, STATE

import woodpecker as wp
from woodpecker.streaming import Standalone
from woodpecker.tools.backup import back_up, cutting


class Backup:
    """A backup that must have everything that was acknowledged before this object was made."""

    def __init__(self, run, cluster, load, name):
        self._run, self._cluster, self._load = run, cluster, load
        self.path = run.directory / name
        kinds = "sent", "committed", "trimmed"
        self._promises = [row for row in load.history.in_order() if row[0] in kinds]

    async def take_amid_writes(self):
        """Let the clients write between the two looks at the logs.

        If the logs happened to stand still, a backup would need no help from the members [C223].
        """
        look, cluster = cutting._have_stood_still, self._cluster

        async def look_later(*args, **options):
            await self._load.progress()
            return await look(*args, **options)

        with patch.object(cutting, "_have_stood_still", look_later):
            async with wp.connect(
                cluster.store, metadata=cluster.metadata, background=False
            ) as logs:
                await back_up(logs, self.path, lambda *_: None)

    async def check(self):
        """Restore it. It keeps those promises, and has each writer's messages without a gap."""
        history, contents = self._load.history, await self._restore()
        tried = [row for row in history.in_order() if row[0] in ("sent?", "committed?", "aborted")]
        for one in checker.violations(self._load.plan, Rows(tried + self._promises), contents):
            self._run.report.violations.append(replace(one, text=f"{self.path.name}: {one.text}"))
        names = {one.name for records in contents.native.values() for one in records}
        names |= {name for _, _, _, name, *_ in Rows(self._promises).rows("trimmed")}
        kept = defaultdict(list)
        for sent in checker.promised(history):
            if sent.topic not in (STATE, EXPIRING):
                kept[sent.writer, sent.partition].append(sent.name in names)
        gaps = [lane for lane, found in kept.items() if found != sorted(found, reverse=True)]
        self._run.check(not gaps, f"{self.path.name} has no gaps: {gaps}", "loss")

    async def _restore(self):
        store, found = f"file://{self.path}.restored", defaultdict(list)
        await self._cluster.command("restore", self.path, store=store)
        async with (
            wp.connect(store) as logs,
            Standalone(logs) as service,
            service.connect() as client,
        ):
            for topic in self._load.plan.topics:
                async for one in (await client.open_channel(topic)).consume(end="tail"):
                    found[topic, one.partition].append(record_of(one))
        return checker.Contents(native=dict(found))
