"""What a notebook or debugger shows of objects, and what those say that are not open."""

from pathlib import Path

import pytest

import woodpecker as wp
from woodpecker import blocking
from woodpecker.blocking.streaming import Standalone


def test_a_store_and_its_logs(tmp_path: Path) -> None:
    store = blocking.connect(tmp_path)
    assert repr(store) == "<Client, not open>"
    with pytest.raises(wp.Closed, match=r"not open: call its open\(\), or use it in `with`"):
        store.list_logs()
    store.open()
    assert repr(store) == f"<Client of {tmp_path.as_uri()}>"
    log = store.create_log("orders")
    writer = log.open_writer()
    writer.append(b"a")
    assert repr(writer) == "<LogWriter of log 'orders', next seq 1>"
    assert repr(log.cursor("mail")) == "<Cursor 'mail' of log 'orders' at 0>"
    entries = log.read()
    assert repr(entries) == "<Entries, to be iterated over>"
    entries.close()
    assert repr(entries) == "<Entries, closed>"
    log.open_writer().close()
    with pytest.raises(wp.Fenced):
        writer.append(b"b")
    assert repr(writer).endswith(", ended by Fenced>")
    store.close()
    assert repr(store) == "<Client, closed>"


def test_a_service_and_its_channels() -> None:
    with blocking.connect("memory://") as store:
        with pytest.raises(wp.Closed, match="is not running: start it using `with`"):
            Standalone(store).connect()
        with Standalone(store) as service:
            client = service.connect()
            assert repr(client) == "<StreamingClient of standalone, not open>"
            with pytest.raises(wp.Closed, match=r"not open: call its open\(\)"):
                client.list_channels()
            channel = client.open().create_channel("orders")
            producer = channel.producer("billing")
            assert repr(producer) == "<Producer 'billing' of channel 'orders', not open>"
            with pytest.raises(wp.Closed, match=r"not open: call its open\(\)"):
                producer.send(b"a")
            with producer, producer.transaction() as transaction:
                assert "'orders'>, not committed>" in repr(transaction)
            assert repr(producer).endswith(", closed>")
            subscription = channel.subscribe("mail")
            assert repr(subscription) == "<Subscription 'mail' of channel 'orders', not open>"
            with pytest.raises(wp.Closed, match=r"not open: call its open\(\)"):
                next(subscription)
            with subscription:
                assert "acknowledged below" in repr(subscription)
            client.close()
            assert repr(client) == "<StreamingClient of standalone, closed>"


async def test_without_threads() -> None:
    store = wp.connect("memory://")
    with pytest.raises(wp.Closed, match=r"not open: `await client.open\(\)`"):
        await store.list_logs()
    await store.close()
    with pytest.raises(wp.Closed, match="is closed; connect again"):
        await store.list_logs()
