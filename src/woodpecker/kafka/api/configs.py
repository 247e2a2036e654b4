"""Handles DescribeConfigs, AlterConfigs, IncrementalAlterConfigs and ListConfigResources."""

import json
from collections.abc import Mapping, Sequence

from woodpecker.base.runtime.waves import in_waves
from woodpecker.kafka.api.broker_configs import LOG_RETENTION, broker_settings, configure_brokers
from woodpecker.kafka.api.described_settings import (
    DEFAULT,
    OF_CLUSTER,
    OF_GROUP,
    described,
    described_topic,
    read_only,
)
from woodpecker.kafka.api.group_access import GroupAccess, is_readable
from woodpecker.kafka.api.group_owners import check_against, check_queues
from woodpecker.kafka.api.login import check, note, permissions_of
from woodpecker.kafka.api.share_groups import queues_for
from woodpecker.kafka.api.topics import (
    TOPICS_AT_ONCE,
    permitted_topic,
    warn_of_caveats,
)
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.groups import share_settings
from woodpecker.kafka.groups.share import as_consumers
from woodpecker.kafka.groups.share_settings import OF_QUEUES
from woodpecker.kafka.topics import topic_settings
from woodpecker.kafka.topics.replicas import check_copies, own_mode
from woodpecker.kafka.topics.topic_settings import MIN_IN_SYNC, SETTINGS, Type
from woodpecker.kafka.wire.cluster_api import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.topics_api import (
    AlterConfigsRequest,
    AlterConfigsResponse,
    AlteredResource,
    AlteredResourceResponse,
    AskedResource,
    ChangeConfigsRequest,
    ChangedResource,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    ResourceResponse,
    SettingChange,
    SettingResponse,
    SettingSynonym,
)
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.core.channels.expiry import EXPIRE_AFTER, is_asked_for
from woodpecker.streaming.core.channels.modes import MODE, ONLY_AT_CREATION
from woodpecker.streaming.core.channels.protection import PROTECTED
from woodpecker.streaming.core.channels.topic_attributes import PREFIX
from woodpecker.streaming.core.mirror.source import (
    HAS_BROADCAST_KEYS,
    IS_FINISHED,
    SAVED_REPLICAS,
    UNFINISHED_SUBSCRIPTIONS,
)

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
TYPES = frozenset({TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP})
SET, DELETE, APPEND, SUBTRACT = range(4)  # operations

_UNSUPPORTED = {
    BROKER_LOGGER: "broker loggers are not supported: the server logs to stderr, at level INFO",
    CLIENT_METRICS: "client metrics (KIP-714) are not supported: collect them from the clients",
}


async def describe_configs(
    context: RequestContext, request: DescribeConfigsRequest
) -> DescribeConfigsResponse:
    """Return the settings of topics, brokers and share groups."""

    async def describe(asked: AskedResource) -> ResourceResponse:
        answer = ResourceResponse(
            resource_type=asked.resource_type, resource_name=asked.resource_name
        )
        try:
            answer.configs = await _settings(context, asked, synonyms=request.include_synonyms)
        except KafkaRefusal as error:
            answer.error_code, answer.error_message = error.reason, error.message
        return answer

    return DescribeConfigsResponse(
        results=await in_waves(describe, request.resources, TOPICS_AT_ONCE)
    )


async def _settings(
    context: RequestContext, asked: AskedResource, *, synonyms: bool
) -> list[SettingResponse]:
    if asked.resource_type == TOPIC:
        shown = described_topic(
            context.settings,
            await permitted_topic(context, Action.SEE_SETTINGS, asked.resource_name),
        )
        shown += await _native_readers(context, asked.resource_name, asked.configuration_keys or ())
    elif asked.resource_type == BROKER:
        shown = await broker_settings(context, asked.resource_name)
    elif asked.resource_type == GROUP:
        given = await _group_settings(context, asked.resource_name, Action.SEE_GROUP_SETTINGS)
        shown = described(
            share_settings.with_defaults(context.settings.share_defaults), given, OF_GROUP
        )
    else:
        raise _unsupported(context, asked.resource_type)
    keys = asked.configuration_keys
    chosen = [setting for setting in shown if not keys or setting.name in keys]
    for setting in chosen:
        setting.is_default = setting.config_source == DEFAULT
    for setting in chosen if synonyms else ():
        name = LOG_RETENTION if setting.config_source == OF_CLUSTER else setting.name
        setting.synonyms = [
            SettingSynonym(name=name, value=setting.value, source=setting.config_source)
        ]
    return chosen


async def _native_readers(
    context: RequestContext, topic: str, keys: Sequence[str]
) -> list[SettingResponse]:
    """Tell a mirror what its promotion would leave behind [C1400]."""
    shown = []
    if {SAVED_REPLICAS, UNFINISHED_SUBSCRIPTIONS, HAS_BROADCAST_KEYS, IS_FINISHED} & set(keys):
        check(context, Action.READ, topic)
    if SAVED_REPLICAS in keys:
        replicas = await context.readers.saved_replicas(topic)
        shown.append(read_only(SAVED_REPLICAS, json.dumps(replicas), Type.STRING))
    if UNFINISHED_SUBSCRIPTIONS in keys:
        count = await context.readers.unfinished_subscriptions(topic)
        shown.append(read_only(UNFINISHED_SUBSCRIPTIONS, str(count), Type.INT))
    if HAS_BROADCAST_KEYS in keys:
        has_keys = await context.readers.has_broadcast_keys(topic)
        shown.append(read_only(HAS_BROADCAST_KEYS, json.dumps(has_keys), Type.BOOLEAN))
    if IS_FINISHED in keys:
        is_finished = await context.readers.is_finished(topic)
        shown.append(read_only(IS_FINISHED, json.dumps(is_finished), Type.BOOLEAN))
    return shown


def _unsupported(context: RequestContext, resource_type: int) -> KafkaRefusal:
    text = _UNSUPPORTED.get(resource_type, f"resources of type {resource_type} have no settings")
    context.warn_of("settings", Error.INVALID_REQUEST, text)
    return KafkaRefusal(Error.INVALID_REQUEST, text)


async def change_configs(
    context: RequestContext, request: ChangeConfigsRequest
) -> AlterConfigsResponse:
    """Handle IncrementalAlterConfigs, which changes the named settings and keeps the others."""
    return await _alter(context, request.resources, validate_only=request.validate_only)


async def alter_configs(
    context: RequestContext, request: AlterConfigsRequest
) -> AlterConfigsResponse:
    """Handle AlterConfigs, which resets every setting that it does not name to its default."""
    return await _alter(context, request.resources, validate_only=request.validate_only)


async def _alter(
    context: RequestContext,
    resources: Sequence[AlteredResource | ChangedResource],
    *,
    validate_only: bool,
) -> AlterConfigsResponse:
    async def alter(resource: AlteredResource | ChangedResource) -> AlteredResourceResponse:
        answer = AlteredResourceResponse(
            resource_type=resource.resource_type, resource_name=resource.resource_name
        )
        try:
            await _configure(context, resource, validate_only=validate_only)
        except KafkaRefusal as error:
            answer.error_code, answer.error_message = error.reason, error.message
        return answer

    # Two changes of one topic must take effect in their order.
    has_repeats = len({resource.resource_name for resource in resources}) < len(resources)
    at_once = 1 if has_repeats else TOPICS_AT_ONCE
    return AlterConfigsResponse(responses=await in_waves(alter, resources, at_once))


async def _configure(
    context: RequestContext, resource: AlteredResource | ChangedResource, *, validate_only: bool
) -> None:
    name = resource.resource_name
    if resource.resource_type == GROUP:
        stored = await _group_settings(context, name, Action.CONFIGURE_GROUP)
        changes = _changes(resource, stored)
        broker = context.settings
        locks_ms = range(broker.lock_min_ms, broker.lock_max_ms + 1)
        share_settings.check(changes, stored, broker.share_defaults, locks_ms)
        await _check_group_changes(context, name, changes)
        if not validate_only:
            await _configure_group(context, name, changes)
        return
    if resource.resource_type == BROKER:
        changes = _changes(resource, {LOG_RETENTION: ""})
        await configure_brokers(context, name, changes, validate_only=validate_only)
        return
    if resource.resource_type != TOPIC:
        raise _unsupported(context, resource.resource_type)
    topic = await permitted_topic(context, Action.CONFIGURE, name)
    changes = _changes(resource, topic.settings)
    topic_settings.check(changes, topic.settings)
    # Tools send the stored values back unchanged.
    if (after_s := changes.get(EXPIRE_AFTER)) and is_asked_for(((PREFIX + EXPIRE_AFTER, after_s),)):
        may_delete = permissions_of(context).allow(Action.DELETE, topic.name)
        if after_s == topic.settings.get(EXPIRE_AFTER) and not may_delete:
            del changes[EXPIRE_AFTER]  # it must not come back if someone removes it meanwhile
        else:
            check(context, Action.DELETE, topic.name)
    if changes.get(MIN_IN_SYNC) != topic.settings.get(MIN_IN_SYNC):
        check_copies(context.has_one_disk, own_mode(topic), min_in_sync=changes.get(MIN_IN_SYNC))
    if MODE in topic.active and changes.get(MODE, "") is None:
        raise KafkaRefusal(Error.INVALID_CONFIG, f"{MODE} {ONLY_AT_CREATION}, and not removed")
    if not validate_only:
        warn_of_caveats(await context.topics.configure(topic.name, changes), changes)


def _changes(
    resource: AlteredResource | ChangedResource, stored: Mapping[str, str]
) -> dict[str, str | None]:
    if isinstance(resource, ChangedResource):
        return {setting.name: _changed(setting, stored) for setting in resource.configs}
    # A tool that replaces all settings to change one must not lose what Kafka does not have.
    reset = dict.fromkeys(name for name in stored if name not in (PROTECTED, MODE, EXPIRE_AFTER))
    return reset | {setting.name: setting.value for setting in resource.configs}


def _changed(change: SettingChange, stored: Mapping[str, str]) -> str | None:
    """Return a setting's new value, or None if it is deleted. Raises: KafkaRefusal."""
    name, operation = change.name, change.config_operation
    if operation in (SET, DELETE):
        return change.value if operation == SET else None
    if operation not in (APPEND, SUBTRACT):
        raise KafkaRefusal(Error.INVALID_REQUEST, f"{name}: there is no operation {operation}")
    setting = SETTINGS.get(name)
    if setting is None or setting.type is not Type.LIST or change.value is None:
        text = f"{name}: only a setting that is a list can have a value appended or subtracted"
        raise KafkaRefusal(Error.INVALID_CONFIG, text)
    # As in Kafka, a topic without the setting begins with its default.
    before, given = _items(stored.get(name, setting.default or "")), _items(change.value)
    if operation == APPEND:
        return ",".join(dict.fromkeys([*before, *given]))
    return ",".join(item for item in before if item not in given)


def _items(value: str) -> list[str]:
    return [item for part in value.split(",") if (item := part.strip().lower())]


async def _group_settings(context: RequestContext, name: str, action: Action) -> dict[str, str]:
    """Return the settings that a group was given, if the client may read all its topics.

    Raises:
        KafkaRefusal: GROUP_AUTHORIZATION_FAILED, UNSUPPORTED_VERSION or LEADER_NOT_AVAILABLE.
    """
    queues = await queues_for(context, name, action)
    found, access = await queues.configure(name, {}), GroupAccess(context)
    await access.load()
    if not access.reads_all(*as_consumers({}, found.vcids)):
        text = "the group reads topics that this user may not read"
        note(context, "use group", name, refused=text)
        raise KafkaRefusal(Error.GROUP_AUTHORIZATION_FAILED, text)
    return dict(found.settings)


async def _check_group_changes(
    context: RequestContext, name: str, changes: Mapping[str, str | None]
) -> None:
    """Raise KafkaRefusal unless the client may alter the group and the queues that it can reach.

    A group applies its settings to the queue of its name in any topic that it reads later, and
    without an owner it may be anyone's by then.
    """
    if permissions_of(context).is_unlimited:
        return
    found, topics = await context.queues.configure(name, {}), await context.topics.list()
    own = [topic for topic in topics if topic.partitions[0].vcid in found.vcids]
    owner = found.owner if found.exists else None
    check_against(context, Action.CONFIGURE_GROUP, name, owner, [topic.name for topic in own])
    if not changes.keys() & OF_QUEUES:
        return
    if not owner:
        for topic in topics:
            if is_readable(context, topic.name):
                check_against(context, Action.ALTER_SUBSCRIPTION, name, "", [topic.name])
    await check_queues(context, Action.ALTER_SUBSCRIPTION, name, own)


async def _configure_group(
    context: RequestContext, name: str, changes: Mapping[str, str | None]
) -> None:
    """Store valid changes after ``_group_settings``, and apply them to the group's queues."""
    await (await queues_for(context, name, Action.CONFIGURE_GROUP)).configure(name, changes)
    note(context, "change group", name)


async def list_resources(
    context: RequestContext, request: ListConfigResourcesRequest
) -> ListConfigResourcesResponse:
    """List the brokers and the topics that the client may see."""
    # Version 0 asks only for subscriptions to client metrics, of which there are none.
    if context.session.version == 0:
        return ListConfigResourcesResponse()
    types = set(request.resource_types) or TYPES
    try:
        check(context, Action.SEE_CLUSTER_SETTINGS)
        if not types <= TYPES:
            return ListConfigResourcesResponse(error_code=Error.UNSUPPORTED_VERSION)
        brokers = await context.brokers.all(context.session.listener) if BROKER in types else ()
        topics = await context.topics.list() if TOPIC in types else ()
    except KafkaRefusal as refused:
        return ListConfigResourcesResponse(error_code=refused.reason)
    found = [
        ConfigResource(resource_name=str(broker.number), resource_type=BROKER) for broker in brokers
    ]
    found += [ConfigResource(resource_name=topic.name, resource_type=TOPIC) for topic in topics]
    return ListConfigResourcesResponse(config_resources=found)
