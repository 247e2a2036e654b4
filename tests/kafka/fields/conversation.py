"""Keeps every field of a broker's responses, in a form that two brokers can be compared in."""

import asyncio
import dataclasses
import re
import struct
import time
from contextlib import suppress

from woodpecker.kafka.wire.apis import APIS
from woodpecker.kafka.wire.tables import NO_UUID, members

API_OF = {api.request: api for api in APIS.values()}
PATIENCE_S = 20
MISSING = "(missing)"
# The first of these fields names an element of a list, because the order of lists means nothing.
KEYS = (
    *("name", "topic", "topic_name", "group_id", "transactional_id", "user", "resource_name"),
    *("partition_index", "partition", "partition_id", "index", "api_key", "member_id", "topic_id"),
    *("producer_id", "principal", "mechanism", "entity_type", "key"),
)
BROKER_IDS = {"node_id", "broker_id", "leader_id", "controller_id", "replica_nodes", "isr_nodes"}
# A broker chooses these. They are numbered in the order in which they appear.
CHOSEN = {
    "producer_id": "producer",
    "cluster_id": "cluster",
    "member_id": "member",
    "leader": "member",
}
BATCH_HEAD = struct.Struct(">qiibIhiqqqhii")
BATCH_FIELDS = (
    *("base_offset", "size", "leader_epoch", "magic", "checksum", "attributes", "last_delta"),
    *("first_timestamp", "max_timestamp", "producer_id", "producer_epoch", "sequence", "count"),
)


class Conversation:
    """Asks one broker, in the given version of each request.

    Attributes:
        responses: The fields of each response, by the name of its request and a label.
        seen: The fields that some response has had, as (class, name).
        number, epochs: The broker's id and its partitions' leader epochs, which programs find out.
    """

    def __init__(self, server, broker, versions):
        self.server, self.broker, self.versions = server, broker, versions
        self.responses, self.seen = {}, set()
        self.number, self.epochs = None, set()
        self._aliases, self._topics = {}, {}

    def note_topic(self, name, topic_id):
        """Remember the first id that a topic's name comes with."""
        if name and topic_id != NO_UUID and name not in self._topics.values():
            self._topics.setdefault(topic_id, name)

    def id_of(self, name):
        """Return the id of a topic that some response has named."""
        return next(topic_id for topic_id, known in self._topics.items() if known == name)

    async def wait(self, request, until=lambda _: True, version=None):
        """Return the first response that meets a condition, or else the last, and keep nothing.

        Kafka's controller answers before its broker knows of a change, and its coordinators load
        only when they are first needed.
        """
        version = version or self.versions[API_OF[type(request)].key]
        deadline = time.monotonic() + PATIENCE_S
        while True:
            response = await self.broker.ask(request, version)
            with suppress(IndexError):
                if until(response):
                    return response
            if time.monotonic() > deadline:
                return response
            await asyncio.sleep(0.1)

    async def ask(self, request, label="usual", until=lambda _: True, version=None):
        """Do the same, and keep the response."""
        response, api = await self.wait(request, until, version), API_OF[type(request)]
        name = f"{api.name}/{label}"
        while name in self.responses:
            name += "+"
        self.responses[name] = self._fields(response, version or self.versions[api.key])
        return response

    def _fields(self, message, version):
        names = members(type(message), version)
        self.seen.update((type(message), name) for name in names)
        if {"name", "topic_id"} <= set(names):
            self.note_topic(message.name, message.topic_id)
        return {name: self._value(name, getattr(message, name), version) for name in names}

    def _value(self, name, value, version):
        if dataclasses.is_dataclass(value) and not hasattr(value, "__iter__"):
            return self._fields(value, version)
        if name == "records":
            return self._batches(b"".join(value))
        if value is None or isinstance(value, str | int | float | bytes | memoryview):
            return self._plain(name, bytes(value) if isinstance(value, memoryview) else value)
        items = [self._value(name, one, version) for one in value]
        if not all(isinstance(one, dict) for one in items):
            return sorted(items)
        named = {}
        for number, one in enumerate(items):
            key = next((one[key] for key in KEYS if one.get(key) is not None), number)
            named[f"{key}#{number}" if str(key) in named else str(key)] = one
        return named

    def _batches(self, data):
        batches = {}
        while data:
            head = dict(zip(BATCH_FIELDS, BATCH_HEAD.unpack_from(data), strict=True))
            end = 12 + head["size"]
            del head["checksum"]  # It covers the producer's id.
            head["content"], data = data[BATCH_HEAD.size : end], data[end:]
            batches[str(len(batches))] = {k: self._plain(k, v) for k, v in head.items()}
        return batches

    def _plain(self, name, value):
        """Replace what may differ by what it means."""
        if name == "topic_id":
            return f"id of {self._topics[value]}" if value in self._topics else value.hex()
        if name in CHOSEN and value not in (None, "", -1):
            known = self._aliases.setdefault(CHOSEN[name], {})
            return known.setdefault(value, f"{CHOSEN[name]} {len(known)}")
        if name.endswith("message"):
            return "a text" if value else None
        if name == "auth_bytes":
            return re.sub(rb"=[^,]*", b"", value)
        meanings = {
            "this broker": name in BROKER_IDS and value == self.number,
            "its port": name == "port" and self.server.address.endswith(f":{value}"),
            "the leader's epoch": name.endswith("leader_epoch") and value in self.epochs,
            "now": type(value) is int and abs(value / 1000 - time.time()) < 600,
        }
        return next((meaning for meaning, applies in meanings.items() if applies), value)


def differences(theirs, ours, path=""):
    """Yield a line for each field that differs, with Kafka's value first."""
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in theirs | ours:
            values = theirs.get(key, MISSING), ours.get(key, MISSING)
            yield from differences(*values, f"{path}/{key}" if path else key)
    elif theirs != ours:
        shown = ["{...}" if one and isinstance(one, dict) else one for one in (theirs, ours)]
        yield f"{path}: {shown[0]}, not {shown[1]}"
