"""An option that never worked is refused by its name, and one that did work still does."""

import math
from decimal import Decimal

import pytest
from tests.unit.streaming.test_colon_names import send, service

import woodpecker as wp
from woodpecker import streaming
from woodpecker.testing.virtual import on_virtual_time


@pytest.mark.parametrize(
    ("name", "value", "earlier"),
    [
        ("timeout_s", "5", TypeError),
        ("timeout_s", None, TypeError),
        ("timeout_s", math.nan, ValueError),
        ("timeout_s", math.inf, OverflowError),
        ("addresses", None, TypeError),
        ("addresses", 7300, TypeError),
        ("addresses", [b"127.0.0.1:1"], TypeError),
        ("addresses", ("127.0.0.1", 1), wp.InvalidRequest),
    ],
)
@on_virtual_time
async def test_connect_names_the_option(name, value, earlier):
    with pytest.raises(wp.InvalidRequest, match=f"{name}=") as raised:
        streaming.connect(**{"addresses": "127.0.0.1:1", name: value})
    assert isinstance(raised.value, earlier)


@on_virtual_time
async def test_any_kind_of_number_is_still_a_timeout():
    for value, timeout_ms in ((Decimal("1.5"), 1_500), (True, 1_000), (0.25, 250)):
        client = streaming.connect("127.0.0.1:1", timeout_s=value)
        assert client.environment.timeout_ms == timeout_ms
        await client.close()


@on_virtual_time
async def test_channels_and_producers_name_the_option():
    async with service("db*") as (_, admin, _):
        channel = await admin.create_channel("rows")
        calls = {
            "credit_bytes": lambda value: channel.consume(credit_bytes=value),
            "keep_alive_s": lambda value: channel.producer().transaction(keep_alive_s=value),
            "number": channel.partition,
        }
        for name, call in calls.items():
            for value in ("4MiB", b"1", [1]):
                with pytest.raises(wp.InvalidRequest, match=f"{name}=") as raised:
                    call(value)
                assert isinstance(raised.value, TypeError)


@on_virtual_time
async def test_a_credit_must_be_a_size():
    async with service("db*") as (_, admin, _):
        channel = await admin.create_channel("rows")
        await send(channel)
        for value in (-1, 0, "", math.nan):
            with pytest.raises(wp.InvalidRequest, match="credit_bytes="):
                channel.consume_batches(credit_bytes=value)
        for value in (None, 1, 1.5, 1e6, math.inf, 1 << 70):
            reader = channel.consume_batches(end="tail", credit_bytes=value)
            assert [len(batch) async for batch in reader] == [1]


@pytest.mark.parametrize(
    "name", ["secret", "secret_file", "tls_ca", "key", "key_file", "token_file"]
)
@on_virtual_time
async def test_a_credential_of_the_wrong_type_is_named_but_not_shown(name):
    with pytest.raises(wp.InvalidRequest, match=f"{name}=<int>") as raised:
        streaming.connect("127.0.0.1:1", **{name: 987654})
    assert "987654" not in str(raised.value)
    assert isinstance(raised.value, AttributeError if name == "key" else TypeError)
