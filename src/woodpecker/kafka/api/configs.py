"""Handles DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from woodpecker.kafka import share_settings
from woodpecker.kafka.api.share_configs import configure_group, group_settings
from woodpecker.kafka.api.topics import (
    DEFAULT_PARTITIONS,
    TOPICS_AT_ONCE,
    managed_topic,
    warn_of_caveats,
)
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.ports import KafkaRefusal, Topic
from woodpecker.kafka.topic_settings import SETTINGS, Effect, Setting, Type, caveats, check
from woodpecker.kafka.wire.errors import Error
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
from woodpecker.runtime.waves import in_waves

TOPIC, BROKER, GROUP = 2, 4, 32
OF_TOPIC, OF_BROKER, DEFAULT, OF_GROUP = 1, 4, 5, 8  # where a value comes from
SET, DELETE, APPEND, SUBTRACT = range(4)  # operations

# Tools and Kafka Connect read these broker settings. They are read-only and describe how the
# service behaves.
OF_BROKERS = {
    "auto.create.topics.enable": Setting(Effect.APPLIED, Type.BOOLEAN, "true"),
    "default.replication.factor": Setting(Effect.HARMLESS, Type.INT, "1"),
    "log.cleanup.policy": SETTINGS["cleanup.policy"],
    "log.retention.ms": SETTINGS["retention.ms"],
    "message.max.bytes": SETTINGS["max.message.bytes"],
    "num.partitions": Setting(Effect.APPLIED, Type.INT, str(DEFAULT_PARTITIONS)),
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
        topic = await _topic(context, asked.resource_name)
        shown = _shown(SETTINGS, topic.settings, OF_TOPIC)
        reasons = caveats(topic.settings, topic.active)
        for one in shown:
            if one.name in reasons:
                one.documentation = f"Not enforced: {reasons[one.name]}."
    elif asked.resource_type == BROKER:
        given = {"auto.create.topics.enable": str(context.auto_create).lower()}
        shown = _shown(OF_BROKERS, given, OF_BROKER)
        for one in shown:
            one.read_only = True
    elif asked.resource_type == GROUP:
        given = await group_settings(context, asked.resource_name)
        shown = _shown(share_settings.SETTINGS, given, OF_GROUP)
    else:
        text = f"resources of type {asked.resource_type} have no settings"
        raise KafkaRefusal(Error.INVALID_REQUEST, text)
    keys = asked.configuration_keys
    chosen = [one for one in shown if keys is None or one.name in keys]
    for one in chosen if synonyms else ():
        one.synonyms = [SettingSynonym(name=one.name, value=one.value, source=one.config_source)]
    return chosen


async def _topic(context: RequestContext, name: str) -> Topic:
    found = await context.topics.find([name])
    if not found:
        raise KafkaRefusal(Error.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name}")
    return found[0]


def _shown(
    known: Mapping[str, Setting], given: Mapping[str, str], source: int
) -> list[SettingResponse]:
    """Return the settings that are given or have a default, ordered by name."""
    values = {name: one.default for name, one in known.items() if one.default is not None}
    return [
        SettingResponse(
            name=name,
            value=value,
            config_source=source if name in given else DEFAULT,
            config_type=known[name].type if name in known else Type.STRING,
        )
        for name, value in sorted({**values, **given}.items())
    ]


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
    has_repeats = len({one.resource_name for one in resources}) < len(resources)
    at_once = 1 if has_repeats else TOPICS_AT_ONCE
    return AlterConfigsResponse(responses=await in_waves(alter, resources, at_once))


async def _configure(
    context: RequestContext, resource: AlteredResource | ChangedResource, *, validate_only: bool
) -> None:
    name = resource.resource_name
    if resource.resource_type == GROUP:
        stored = await group_settings(context, name)
        changes = _changes(resource, stored)
        share_settings.check(changes, stored)
        if not validate_only:
            await configure_group(context, name, changes)
        return
    if resource.resource_type != TOPIC:
        text = "only topics and share groups have settings to change; give the others to `up`"
        raise KafkaRefusal(Error.INVALID_REQUEST, text)
    topic = await managed_topic(context, name)
    changes = _changes(resource, topic.settings)
    check(changes, topic.settings)
    if not validate_only:
        warn_of_caveats(await context.topics.configure(topic.name, changes), changes)


def _changes(
    resource: AlteredResource | ChangedResource, stored: Mapping[str, str]
) -> dict[str, str | None]:
    if isinstance(resource, ChangedResource):
        return {one.name: _changed(one, stored) for one in resource.configs}
    return dict.fromkeys(stored) | {one.name: one.value for one in resource.configs}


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
