"""What `woodpecker status` says about the mode of a service."""

from __future__ import annotations

import asyncio

from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.cli.cluster import status


def test_the_mode_is_shown_while_no_segment_is_open(tmp_path):
    """None is open in the first moments after a restart or restore either."""
    url = str(tmp_path / "store")
    with (
        wp.blocking.connect(url) as store,
        wp.blocking.streaming.Standalone(store) as service,
        service.connect() as client,
        client.create_channel("orders").producer() as producer,
    ):
        producer.send(b"paid")
    assert Cli(url).json("status")["modes"] == ["file"]


def test_mode_object_in_a_directory_does_not_promise_a_bucket(tmp_path):
    """The logs of a bucket keep their mode when their backup is restored into a directory."""
    url = str(tmp_path / "store")
    with (
        wp.blocking.connect(url) as store,
        wp.blocking.streaming.Standalone(store, mode="object") as service,
        service.connect() as client,
        client.create_channel("orders").producer() as producer,
    ):
        producer.send(b"paid")
    found = Cli(url).json("status")
    assert found["modes"] == ["object"]
    assert "lost with that disk" in found["promise"]
    assert "bucket" not in found["promise"]


def test_cluster_mode_also_switches_a_log_that_appears_meanwhile(tmp_path, monkeypatch):
    """A split or a new channel can create a log in the old mode while the command runs."""
    url = str(tmp_path / "store")
    with (
        wp.blocking.connect(url) as store,
        wp.blocking.streaming.Standalone(store, mode="object") as service,
        service.connect() as client,
    ):
        client.create_channel("orders")

        async def create_instead_of_rolling(*_):
            await asyncio.to_thread(client.create_channel, "late", own_log=True, exist_ok=True)

        monkeypatch.setattr(status, "_roll", create_instead_of_rolling)
        Cli(url).ok("cluster", "mode", "object")
        log = store.open_log(f"stream.{client.open_channel('late').pchannel}")
        assert log.describe().options.mode == "file"
