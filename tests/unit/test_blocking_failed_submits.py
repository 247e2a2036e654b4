"""A blocking program that ignores the futures of ``submit`` is told that some have failed."""

from __future__ import annotations

import logging

import pytest

import woodpecker as wp
from woodpecker import blocking


@pytest.fixture(params=["channel", "log"])
def sender(request):
    with blocking.connect("memory://") as store:
        if request.param == "log":
            with store.create_log("rows").open_writer() as writer:
                yield writer
            return
        with (
            blocking.streaming.Standalone(store) as service,
            service.connect() as client,
            client.create_channel("rows").producer(queue_max_bytes=1_000) as producer,
        ):
            yield producer


def warnings_in(caplog):
    return [one.getMessage() for one in caplog.records if one.name == "woodpecker.blocking"]


@pytest.mark.parametrize("end", ["flush", "close"])
def test_failures_are_counted_once(sender, caplog, end):
    futures = [sender.submit(payload) for payload in ("text", b"good", "text", "text")]
    getattr(sender, end)()
    assert [future.exception() is None for future in futures] == [False, True, False, False]
    sender.close()
    _, total = warnings_in(caplog)
    assert "'rows': 3 calls of submit have failed" in total
    assert str(futures[0].exception()) in total


def test_the_first_failure_is_logged_without_a_flush(sender, caplog):
    error = sender.submit("text").exception()
    (first,) = warnings_in(caplog)
    assert str(error) in first


def test_nothing_is_logged_if_nothing_fails(sender, caplog):
    for _ in range(20):
        sender.ready()
        sender.submit(bytes(600))
    sender.flush()
    sender.close()
    assert warnings_in(caplog) == []


@pytest.mark.parametrize("sender", ["channel"], indirect=True)
def test_a_full_queue_is_reported_with_what_to_do(sender, caplog):
    # Submitting from the client's own thread keeps acknowledgements from making room in between.
    async def flood():
        return [sender.submit(bytes(600)) for _ in range(10)]

    futures = sender._portal.call(flood())
    sender.flush()
    assert [type(future.exception()) for future in futures[1:]] == [wp.Overloaded] * 9
    assert "9 calls of submit have failed" in warnings_in(caplog)[-1]
    assert "call ready() before each submit" in warnings_in(caplog)[-1]


def test_a_program_without_logging_sees_the_warnings(sender, capsys, monkeypatch):
    monkeypatch.setattr(logging.getLogger(), "handlers", [])
    sender.submit("text")
    sender.flush()
    printed = capsys.readouterr().err
    assert "a submit failed" in printed
    assert "1 call of submit has failed" in printed
