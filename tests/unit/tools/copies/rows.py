"""Finds the rows of the table in the code, and their values in a stopped store."""

import dataclasses
from collections import defaultdict
from functools import partial

from msgspec import structs
from tests.unit.tools.copies import everything

from woodpecker.app.stored_replicas import HiddenLogReader
from woodpecker.streaming.codec import records as codec
from woodpecker.streaming.codec.replicas import decode_head
from woodpecker.streaming.core.archive.records import DEFAULT_POLICY
from woodpecker.streaming.core.channels.protection import is_protected
from woodpecker.streaming.core.channels.topic_attributes import PREFIX
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.records import (
    BroadcastKey,
    BroadcastRecord,
    CheckpointsRecord,
    Life,
    VchannelRecord,
)
from woodpecker.streaming.core.replicas import names
from woodpecker.streaming.core.replicas.records import ReplicaRecord, SnapshotHead
from woodpecker.streaming.core.tables.base import CoordinatorTable, Table
from woodpecker.streaming.metadata.store import StreamRecords
from woodpecker.tools.copies import Copy
from woodpecker.tools.repair.service_survey import fold_of, survey_service


def stored_classes():
    return (*codec._KINDS, ReplicaRecord, SnapshotHead, Fold)


def fields_of(kind):
    return (dataclasses.fields if dataclasses.is_dataclass(kind) else structs.fields)(kind)


def all_rows():
    """A value that is nested in a field belongs to that field's row."""
    return [f"{kind.__name__}.{one.name}" for kind in stored_classes() for one in fields_of(kind)]


async def values_in(store):
    """Return for each row its values by the names of their objects, but no default values."""
    env, values = store.environment, defaultdict(dict)
    records = StreamRecords(env.catalog.store, env.runtime)
    survey = await survey_service(env)
    channels = {one.vcid: one for one in survey.before.values() if one.state is not Life.DELETED}

    def add(name, record):
        for field in fields_of(type(record)):
            if (value := getattr(record, field.name)) != field.default:
                values[f"{type(record).__name__}.{field.name}"][name] = value

    async for name, record in _records(records, survey):
        add(name, record)
    for topic in channels.values():
        if hidden := await HiddenLogReader.find(env, topic.vcid):
            for record in await hidden.records():
                add((topic.name, record.name), record)
            for key in filter(names.is_head, await hidden.object_names()):
                head = decode_head(await hidden.read("", key))
                add((topic.name, head.replica, head.number), head)
    for log in survey.logs:
        _add_fold(values, log, await fold_of(env, survey, log), channels)
    return values


async def _records(records, survey):
    """Yield each record with a name that is the same in all copies."""
    logs = {one.log_id: name for name, one in survey.pchannels.items()}
    for where in vars(codec).values():
        if isinstance(where, codec.Key) and (record := (await records.load(where)).record):
            yield "", record
        for name, stored in (
            await records.all(where) if isinstance(where, codec.Table) else {}
        ).items():
            match record := stored.record:
                case VchannelRecord(state=Life.DELETED):
                    pass
                case BroadcastRecord():
                    yield record.options.shown_key, record
                case BroadcastKey():
                    yield (
                        (await records.load(codec.broadcast(record.id))).record.options.shown_key,
                        record,
                    )
                case CheckpointsRecord():
                    yield logs[name], record
                case _:
                    yield name, record


def _add_fold(values, log, fold, channels):
    for field in fields_of(Fold):
        row, table = f"Fold.{field.name}", getattr(fold, field.name)
        if not isinstance(table, Table):
            if table != field.default:
                values[row][log] = table
            continue
        for key, value in table.items():
            if isinstance(table, CoordinatorTable):
                values[row][key] = value
            elif key in channels and field.name not in ("open", "archive_objects"):
                values[row][channels[key].name] = value
            elif isinstance(key, tuple) and key[0] in channels and field.name != "broadcasts":
                values[row][channels[key[0]].name, *key[1:]] = value
            else:
                values[row][log, key] = value


def meaning(values, row, column):
    """Return the values of a row without the numbers and times that a copy assigns anew."""
    view = _IN_EVERY_COPY.get(row)
    if column in (Copy.CHANNEL, Copy.PROMOTION):
        view = _IN_ANOTHER_LOG.get(row, view)
    if column is Copy.CHANNEL and row == "Fold.groups":
        view = partial(_own_offsets, values["Fold.mirrors"])
    if column is Copy.PROMOTION:
        view = _IN_A_MIRROR.get(row, view)
    if view is None:
        return values[row]
    names = {vcid: name for name, vcid in values["VchannelRecord.vcid"].items()}
    viewed = {key: view(value, names) for key, value in values[row].items()}
    return {key: value for key, value in viewed.items() if value}


def _offsets(group, names):
    return {names[vcid]: one.offset for vcid, one in group.offsets}


def _own_offsets(mirrors, group, names):
    """Those in a mirror belong to the row ``mirrored_groups``."""
    return {name: offset for name, offset in _offsets(group, names).items() if name not in mirrors}


def _policy(policy, _):
    policy = structs.replace(policy, version=0)
    return None if policy == DEFAULT_POLICY else policy


def _share_group(group, names):
    topics = {
        name: (names[one.vcid], one.partitions, one.applied) for name, one in group.topics.items()
    }
    return group.is_created, group.settings, topics


def _given_settings(attributes, _):
    """A mirror spells out the inherited settings too, and is told of no other attributes."""
    found = {
        (name.removeprefix(PREFIX), value) for name, value in attributes
    } & everything.SETTINGS.items()
    return (found | {"protected"}) if is_protected(attributes) else found


_IN_EVERY_COPY = {
    # A new generation fences the workers, and a new tick keeps a group from expiring.
    "Fold.queues": lambda row, _: structs.replace(row, generation=0),
    "Fold.groups": _offsets,
    "Fold.mirrored_groups": lambda *_: True,
}
_IN_ANOTHER_LOG = {
    "Fold.finished": lambda *_: True,
    "Fold.policies": _policy,
    "Fold.share_groups": _share_group,
    "BroadcastKey.id": lambda *_: True,
    "BroadcastRecord.id": lambda *_: True,
    "ReplicaRecord.id": lambda *_: True,
    "SnapshotHead.replica_id": lambda *_: True,
    "SnapshotHead.folder": lambda folder, _: (folder.log, folder.store),
}
_IN_A_MIRROR = {
    "Fold.vchannels": lambda row, _: (row.name, row.retention_age_s, row.trim_before > 0),
    "Fold.starts": lambda *_: True,
    "VchannelRecord.attributes": _given_settings,
}
