"""Fetching schemas, and decoding single payloads and keys."""

import io
import json
import ssl
import sys
import traceback
from dataclasses import replace

import pytest
from confluent_kafka.schema_registry import SchemaReference
from tests.kit.servers.certificates import make_certificates
from tests.unit.cli.kit import Cli
from tests.unit.tables.schemas.kit import (
    HANG_UP,
    ORDER,
    PASSWORD,
    UNKNOWN,
    channel_with,
    consuming,
    decoded,
    record,
    serving,
)

import woodpecker as wp
from woodpecker.base.host.ports import free_port
from woodpecker.cli.channel.message_output import copy_out
from woodpecker.tables.schemas.decoder import MOST_FAILURES_FOR_KEYS, Decoder, Undecodable


async def test_references_are_followed_also_from_a_union(registry):
    def reference(name):
        return {"name": f"shop.{name}", "subject": name, "version": 1}

    registry.add({"schema": json.dumps(ORDER)}, "Order")
    paid = record("Paid", order="shop.Order")
    registry.add({"schema": json.dumps(paid), "references": [reference("Order")]}, "Paid")
    value = {"order": {"id": 1, "name": "a"}}
    payload = registry.avro(paid, value, [SchemaReference(**reference("Order"))])
    assert json.loads(await decoded(registry.url, payload)) == value
    head = registry.head(
        ["shop.Order", "shop.Paid"], references=[reference("Paid"), reference("Order")]
    )
    assert json.loads(await decoded(registry.url, head + b"\2" + payload[5:])) == {
        "_record_name": "shop.Paid",
        **value,
    }


async def test_json_keeps_every_number(registry):
    price = {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}
    assert await decoded(registry.url, registry.head(price) + b"\x6e") == b"1.10"
    assert await decoded(registry.url, registry.avro("double", float("nan"))) == b'"NaN"'
    body = b'{"p": 1.10, "n": null, "id": 123456789012345678901}'
    assert await decoded(registry.url, registry.head({}, schemaType="JSON") + body) == body


async def test_a_payload_that_cannot_be_decoded_says_why(registry):
    good = registry.avro(ORDER, {"id": 1, "name": "abc"})
    for payload, reason in (
        (UNKNOWN, "has no schema 99"),
        (good[:-1], "ends too early"),
        (good + b"xy", "2 bytes are left over"),
        (registry.head("", schemaType="PROTOBUF"), "is PROTOBUF"),
        (registry.head({}, schemaType="JSON") + b"{", "cannot be read"),
        (registry.head("shop.Missing"), "cannot be used"),
        (registry.head({"type": "array", "items": "null"}), "hold no data"),
        (registry.head(record("Node", next=["null", "Node"])) + b"\2" * 500_000, "Recursion"),
    ):
        with pytest.raises(Undecodable, match=reason):
            await decoded(registry.url, payload)


async def test_numeric_keys_stay_as_they_are_and_cost_few_requests(registry):
    keys = [(number << 24).to_bytes(8) for number in range(200)]
    decoder = Decoder(registry.url)
    await decoder.load([], keys)
    assert set(map(decoder.key, keys)) == {None}
    assert len(registry.requests) == MOST_FAILURES_FOR_KEYS


async def test_a_failing_registry_is_explained_without_its_password(registry):
    payload, registry.status = registry.head("null"), 503
    for url, kind, text in (
        (f"http://ann:{PASSWORD}@127.0.0.1:{free_port()}", wp.Unavailable, "is unreachable"),
        (registry.url, wp.Unavailable, "status 503"),
        (registry.url.replace("ann", "bob"), wp.InvalidRequest, "valid login"),
        (f"{registry.url}/wrong", wp.InvalidRequest, "404: check its URL"),
        (registry.url.removeprefix("http://"), wp.InvalidRequest, "must look like"),
        (registry.url.replace("@", "?@"), wp.InvalidRequest, "must look like"),
    ):
        with pytest.raises(kind, match=text) as raised:
            await decoded(url, payload)
        assert "hunter" not in "".join(traceback.format_exception(raised.value))
    assert "hunter" not in repr(wp.SchemaRegistry(registry.url))


@pytest.mark.parametrize("failure", [408, 429, 500, 503, HANG_UP])
async def test_a_passing_failure_of_the_registry_is_retried(registry, failure):
    payload, registry.failures = registry.head("long") + b"\2", [failure] * 3
    assert await decoded(registry.url, payload) == b"1"
    registry.failures = [failure] * 5
    with pytest.raises(wp.Unavailable):
        await decoded(registry.url, payload)
    assert len(registry.requests) == 8


async def test_an_id_is_looked_up_in_the_context_of_the_topic(registry):
    message = registry.head(record("Row", employee="long")) + b"\x0e"
    registry.add({"schema": json.dumps(record("Sum", wrong="long"))}, "sum")
    registry.add({"schema": json.dumps(record("Sum", cents="long"))}, "%3A.shop%3Asum")
    registry.pages["/schemas/ids/1?subject=orders-value"] = {
        "schema": '"shop.Sum"',
        "subject": ":.shop:orders-value",
        "references": [{"name": "shop.Sum", "subject": "sum", "version": 1}],
    }
    registry.pages["/schemas/ids/1?subject=orders-key"] = {"schema": '"long"'}
    out = io.BytesIO()
    async with channel_with(wp.Message(message, key=message)) as (client, channel):
        await copy_out(client, replace(consuming(registry), template="%k %v"), out)
        table = await channel.to_arrow(schema_registry=registry.url).read_all()
    assert table["cents"].to_pylist() == [7]
    assert out.getvalue() == b'7 {"cents":7}\n'


@pytest.mark.parametrize("status", [403, 404])
async def test_an_id_that_the_subject_lacks_is_looked_up_alone(registry, status):
    payload, registry.failures = registry.head("long") + b"\2", [status]
    decoder = Decoder(registry.url, "orders")
    await decoder.load([payload])
    assert decoder.payload(payload) == b"1"
    assert registry.requests == ["/schemas/ids/1?subject=orders-value", "/schemas/ids/1"]


def test_the_setting_is_needed_and_is_shown_without_its_password(tmp_path, monkeypatch):
    cli = Cli(str(tmp_path))
    assert "--schema-registry" in cli.fails(3, "consume", "orders", "--decode")
    assert "--decode" in cli.fails(3, "subscribe", "orders", "s", "--record-names")
    monkeypatch.setenv("WOODPECKER_SCHEMA_REGISTRY", f"http://ann:{PASSWORD}@127.0.0.1:8081")
    values = {row["name"]: row["value"] for row in cli.json("config", "explain")}
    assert values["schema_registry"] == "http://127.0.0.1:8081"


async def test_tls_checks_both_certificates(tmp_path):
    files = make_certificates(tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_verify_locations(files.ca_file)
    tls.load_cert_chain(files.server_certificate_file, files.server_key_file)
    tls.verify_mode = ssl.CERT_REQUIRED
    with serving(tls) as registry:
        payload = registry.head("long") + b"\2"
        access = wp.SchemaRegistry(
            registry.url,
            tls_ca=files.ca_file,
            tls_cert=files.client_certificate_file,
            tls_key=files.client_key_file,
        )
        assert await decoded(access, payload) == b"1"
        with pytest.raises(wp.InvalidRequest, match="is not trusted"):
            await decoded(registry.url, payload)
        with pytest.raises(wp.InvalidRequest, match=r"missing\.pem"):
            await decoded(replace(access, tls_ca=tmp_path / "missing.pem"), payload)


async def test_only_avro_needs_the_extra(registry, monkeypatch):
    monkeypatch.setitem(sys.modules, "fastavro", None)
    assert await decoded(registry.url, registry.json(7)) == b"7"
    with pytest.raises(wp.InvalidRequest, match=r"woodpecker-wal\[avro\]"):
        await decoded(registry.url, registry.head("null"))
