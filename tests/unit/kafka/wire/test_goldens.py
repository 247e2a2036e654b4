"""Every message in every version that we take, beside kio, whose classes are made from Kafka's own schemas."""

import datetime as dt
import importlib
import io
import random
import uuid
from dataclasses import fields, is_dataclass

import pytest

pytest.importorskip("kio")

from kio.serial import entity_reader, entity_writer
from kio.static.constants import EntityType
from tests.unit.kafka.wire.examples import example

from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.encoded import Rows
from woodpecker.kafka.wire.frames import (
    Request,
    read_request,
    read_response,
    write_request,
    write_response,
)
from woodpecker.kafka.wire.tables import decode, encode, layout_of, members

pytestmark = pytest.mark.deep

CASES = [
    (api, version, kind)
    for api in APIS.values()
    # kio lacks the versions that Kafka 4 has dropped. tests/kafka compares them with Kafka 2.8.
    for version in range(api.first, api.accepted.stop)
    for kind in ("request", "response")
]


def _module(name):
    return "".join(f"_{c.lower()}" if c.isupper() else c for c in name).strip("_")


def _theirs(api, version, kind):
    module = importlib.import_module(f"kio.schema.{_module(api.name)}.v{version}.{kind}")
    wanted = getattr(EntityType, kind)
    return next(c for c in vars(module).values() if getattr(c, "__type__", None) == wanted)


def _name(member):
    """Kafka gave the longer name to the generation of one request after the other."""
    return member.removesuffix("_ms").removesuffix("_or_member_epoch")


def _plain(value):
    """A value of kio's as plain ones, members by name."""
    if is_dataclass(value):
        # Tagged fields are optional, and we have none.
        untagged = [f.name for f in fields(value) if "tag" not in f.metadata]
        return {_name(name): _plain(getattr(value, name)) for name in untagged}
    if isinstance(value, uuid.UUID):
        return value.bytes
    if isinstance(value, dt.timedelta):
        return round(value.total_seconds() * 1000)
    if isinstance(value, dt.datetime):
        return round(value.timestamp() * 1000)
    if isinstance(value, list | tuple):
        return [_plain(item) for item in value]
    if isinstance(value, bytes | memoryview):
        return bytes(value)
    return int(value) if isinstance(value, int) else value


def _ours(value, version):
    if is_dataclass(value):
        return {
            _name(name): _ours(getattr(value, name), version)
            for name in members(type(value), version)
        }
    if isinstance(value, list) and value and isinstance(value[0], bytes):
        return b"".join(value)
    if isinstance(value, list | Rows):
        return [_ours(item, version) for item in value]
    return _plain(value)


@pytest.mark.parametrize(
    ("api", "version", "kind"), CASES, ids=[f"{a.name}-{v}-{k}" for a, v, k in CASES]
)
def test_bytes_and_names_are_kafkas(api, version, kind):
    cls = api.request if kind == "request" else api.response
    theirs = _theirs(api, version, kind)
    rng = random.Random(f"{api.name}{version}{kind}")
    form = {"is_flexible": version >= api.flexible_from}
    assert theirs.__flexible__ == form["is_flexible"]
    for _ in range(3):
        value = example(layout_of(cls, version), rng)
        data = b"".join(encode(value, version, **form))
        read, size = entity_reader(theirs)(data, 0)
        assert size == len(data)
        assert _plain(read) == _ours(value, version)
        again = io.BytesIO()
        entity_writer(theirs)(again, read)
        decoded = decode(cls, version, again.getbuffer(), **form)
        assert _ours(decoded, version) == _ours(value, version)
    _check_header(api, version, kind, value)


def _check_header(api, version, kind, value):
    if kind == "request":
        frame = write_request(api.key, version, 7, "me", value)[4:]
        ours = read_request(memoryview(frame)).body
    else:
        request = Request(api=api, version=version, correlation=7, client="me", body=None)
        frame = b"".join(write_response(request, value))[4:]
        ours = read_response(api, version, memoryview(frame))
    theirs = _theirs(api, version, kind)
    header, size = entity_reader(theirs.__header_schema__)(frame, 0)
    assert header.correlation_id == 7
    assert _plain(entity_reader(theirs)(frame, size)[0]) == _ours(ours, version)
