"""A store whose metadata is put back, and what a repair must then find again."""

from contextlib import asynccontextmanager
from dataclasses import replace

import woodpecker as wp
from woodpecker.log.formats import keys
from woodpecker.log.rules.ids import Kind, State
from woodpecker.log.rules.manifest import Anchor
from woodpecker.testing.virtual import VirtualRuntime
from woodpecker.tools.repair.store import apply_repair, plan_repair


@asynccontextmanager
async def a_store(url="memory://", **options):
    """A store in memory runs on virtual time."""
    if url == "memory://":
        options["runtime"] = VirtualRuntime()
    async with wp.connect(url, background=False, **options) as client:
        yield Store(client)


class Store:
    def __init__(self, client):
        self.client, self.env = client, client.environment
        self.records, self.objects = self.env.catalog.store, self.env.adapters.objects("")

    async def write(self, name, *segments, **options):
        """Write a segment for each text, with a block for each of its letters."""
        log = await self.client.create_log(name, exist_ok=True, **options)
        for text in segments:
            async with log.open_writer() as writer:
                for letter in text:
                    await writer.append(letter.encode(), timestamp_us=self.env.runtime.now_us())
        return log

    async def read(self):
        """Verify all logs, and return their entries by name."""
        found = {}
        for name in await self.client.list_logs():
            log = await self.client.open_log(name)
            await log.verify()
            found[name] = "".join([bytes(one.payload).decode() async for one in log.read()])
        return found

    async def snapshot(self):
        return await self.records.list("")

    async def put_back(self, snapshot=None):
        """Without a snapshot, only the marker of the store stays."""
        if snapshot is None:
            snapshot = [await self.records.get(keys.METADATA_MARKER)]
        for record in await self.snapshot():
            await self.records.remove(record.key, expect=record.version)
        for record in snapshot:
            await self.records.put(record.key, record.value, expect=None)

    async def listed(self, part=""):
        return [one async for page in self.objects.list("") for one in page if part in one.key]

    async def remove(self, *parts):
        """Delete the objects whose keys contain one of these texts."""
        for part in parts:
            found = await self.listed(part)
            assert found, f"no key contains {part}"
            await self.objects.delete([one.key for one in found])

    async def forget_notes(self):
        """Version 0.3.0 wrote none."""
        await self.objects.delete([one.key for one in await self.listed("/note-")])
        await self.remove("names/")

    async def flip(self, part, at=-1):
        (info,) = await self.listed(part)
        data = bytearray((await self.objects.get(info.key))[0])
        data[at] ^= 1
        await self.objects.delete([info.key])
        await self.objects.create(info.key, bytes(data))

    async def plan(self, **options):
        """Return the findings of a dry run, which must write nothing."""
        before = await self.snapshot(), await self.listed()
        plan = await plan_repair(self.env, **options)
        assert (await self.snapshot(), await self.listed()) == before
        return plan.findings

    async def try_repair(self, **options):
        return await apply_repair(self.env, await plan_repair(self.env, **options))

    async def repair(self, **options):
        """Repair a store that needs it, and check that nothing is left to do."""
        planned = await self.plan(**options)
        assert planned.changes and not planned.problems, planned
        findings = await self.try_repair(**options)
        assert findings.changes and not findings.problems, findings
        again = await self.plan()
        assert not again.changes + again.problems, again
        return findings

    async def manifest(self, name):
        return (await self.env.catalog.load_unchecked(name)).manifest

    async def essence(self, name):
        """Return the manifest with its pages and registers, and without what a repair may change."""
        log = await self.manifest(name)
        history = self.env.history(log)
        varying = {"token": "", "place": None, "opened_at_ms": 0, "closed_at_ms": 0}
        unsealed = {"kind": Kind.OBJECT, "state": State.CLOSED, "sealed": None}
        segments = [replace(one, **varying, **unsealed) async for one in self.env.segments(log)]
        return replace(
            log,
            nonce="",
            token="",
            epoch=0,
            next_segment_id=0,
            format=0,
            trim_token="",
            has_indexed=False,
            register_key=None,
            graves=(),
            anchor=Anchor(seq=log.anchor.seq, digest=log.anchor.digest),
            register=await history.load_register(log.register, log.register_key),
            pages=(),
            segments=tuple(segments),
        )
