"""Sources that answer differently from a Kafka at rest: one that starts, and Redpanda."""

import asyncio

import pytest
from tests.unit.kafka.service_kit import batch
from tests.unit.tools.mirror.kit import Connection, a_pair

from woodpecker.errors import Unavailable
from woodpecker.kafka.wire.topics_api import (
    DescribeConfigsResponse,
    MetadataResponse,
    SettingResponse,
)
from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.mirror.core.settings import copied_settings


def change_responses(monkeypatch, kind, change):
    ask = Connection.ask

    async def changed(self, request):
        response = await ask(self, request)
        if isinstance(response, kind):
            change(response)
        return response

    monkeypatch.setattr(Connection, "ask", changed)


def inherited(values):
    return [
        SettingResponse(name=name, value=value, config_source=5) for name, value in values.items()
    ]


@on_virtual_time
async def test_a_broker_that_is_starting_has_deleted_nothing(monkeypatch):
    def forget(response):
        response.brokers, response.topics = [], []

    async with a_pair() as pair, pair.running() as running:
        link = pair.link
        await link.source.topics()
        with monkeypatch.context() as patch:
            change_responses(patch, MetadataResponse, forget)
            with pytest.raises(Unavailable, match="is starting"):
                await link.source.topics()
            assert link.source.router.brokers
            await pair.there.produce("t", batch(b"one"))
            await asyncio.sleep(20)
        await asyncio.sleep(6)
        assert not running.progress.stopped
        assert await pair.messages("t") == {0: b"one"}


@pytest.mark.parametrize("policy", ["delete", "compact"])
@on_virtual_time
async def test_the_defaults_of_redpanda_are_copied(monkeypatch, policy):
    def describe(response):
        response.results[0].configs = inherited(
            {
                "cleanup.policy": policy,
                "delete.retention.ms": "-1",
                "min.cleanable.dirty.ratio": "-1",
            }
        )

    change_responses(monkeypatch, DescribeConfigsResponse, describe)
    async with a_pair() as pair:
        await pair.there.produce("t", batch(b"one"))
        await pair.copy()
        assert await pair.messages("t") == {0: b"one"}
        assert (await pair.here.settings("t"))["delete.retention.ms"] == str(2**63 - 1)
        assert any("inherited min.cleanable.dirty.ratio=-1" in one for one in pair.warnings)


def test_a_source_that_keeps_tombstones_for_ever_loses_none():
    found = copied_settings(inherited({"cleanup.policy": "compact", "delete.retention.ms": "-1"}))
    assert found.tombstones_kept_ms == 2**63 - 1


@pytest.mark.parametrize("policy", ["", "none"])
def test_a_topic_without_a_cleanup_policy_keeps_everything(policy):
    found = copied_settings(inherited({"cleanup.policy": policy, "retention.ms": "5"}))
    assert (found.values["retention.ms"], found.remarks) == ("-1", ())
