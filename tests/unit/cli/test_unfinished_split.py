"""Commands that read the store itself do not take a split that was interrupted for damage."""

import asyncio
from dataclasses import replace

import pytest

import woodpecker as wp
from woodpecker.streaming import standalone
from woodpecker.streaming.coordinator.pchannels import Pchannels
from woodpecker.streaming.core.splits.layout import LayoutRecord
from woodpecker.streaming.core.splits.slots import slot_of
from woodpecker.streaming.metadata import layout
from woodpecker.streaming.node.splitting import Splitting
from woodpecker.streaming.requests.splits import Portion, SplitLog
from woodpecker.streaming.standalone import Standalone

MESSAGES = 20
# The step at which a split stops for good.
UNDECIDED, WITHOUT_RECORD = (Splitting, "_decide"), (Pchannels, "_create_child")


def split_until(step, cli, monkeypatch):
    """Archive two partitions, and give one to a new log. Without a step, the split finishes."""
    quick = replace(standalone.SETTINGS, archive_interval_ms=20, archive_min_age_ms=0)
    monkeypatch.setattr(standalone, "SETTINGS", quick)

    async def run():
        async def stop(*_):
            reached.set()
            await asyncio.Event().wait()

        reached = asyncio.Event()
        if step:
            monkeypatch.setattr(*step, stop)
        async with (
            wp.connect(cli.store) as store,
            Standalone(store) as service,
            service.connect() as client,
        ):
            channel = await client.create_channel("orders", partitions=2)
            async with channel.producer() as producer:
                for number in range(MESSAGES):
                    producer.submit(b"order %d" % number, key=b"%d" % number)
            (owner,) = service._member.node.owners.values()
            leader = owner.leader
            while leader.sequencer.fold.uncopied:
                await asyncio.sleep(0.01)
            slots = [slot_of(max(leader.sequencer.fold.vchannels))]
            portions = [Portion(node=standalone.NAME, slots=slots)]
            request = SplitLog(pchannel="p0", term=leader.term, portions=portions)
            endpoint = client.environment.dialer.endpoint(standalone.NAME)
            call = asyncio.ensure_future(endpoint.call(request, timeout_ms=30_000))
            if step:
                await reached.wait()
                call.cancel()
            else:
                await call
                while "p5000" not in service._member.node.owners or owner.serving in (
                    None,
                    leader,
                ):
                    await asyncio.sleep(0.01)

    asyncio.run(run())


@pytest.mark.deep
@pytest.mark.parametrize("step", [UNDECIDED, WITHOUT_RECORD], ids=["undecided", "without record"])
def test_an_interrupted_split_is_no_damage(cli, monkeypatch, tmp_path, step):
    split_until(step, cli, monkeypatch)
    assert cli.json("channel", "verify", "orders")["messages"] == MESSAGES
    assert b"stream.p5000" in cli.ok("log", "list")
    for log in ("stream.p0", "stream.p5000"):
        for command in ("log verify", "log describe", "segment list", "cursor list", "log gc"):
            cli.ok(*command.split(), log)
        cli.ok("read", log)
        assert cli("export", log, str(tmp_path / log)).exit_code == 0
    cli.ok("node", "list")
    cli.ok("status")
    assert cli.json("channel", "verify", "orders")["messages"] == MESSAGES


@pytest.mark.deep
def test_verify_follows_a_partition_that_a_split_takes_away_meanwhile(cli, monkeypatch):
    async def load_layout(records):
        return outdated.pop() if outdated else await real(records)

    split_until(None, cli, monkeypatch)
    outdated, real = [LayoutRecord()], layout.load_layout
    monkeypatch.setattr(layout, "load_layout", load_layout)
    assert cli.json("channel", "verify", "orders")["messages"] == MESSAGES
