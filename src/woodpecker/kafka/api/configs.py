"""Handles DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

from __future__ import annotations

from collections.abc import Mapping

from woodpecker.kafka.api.topics import DEFAULT_PARTITIONS, warn_of_caveats
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.ports import Refused, Topic
from woodpecker.kafka.topic_settings import SETTINGS, Effect, Setting, Type, caveats, check
from woodpecker.kafka.wire.errors import Error
from woodpecker.kafka.wire.topics_api import (
    AlterConfigsRequest,
    AlterConfigsResponse,
    AlteredResourceResponse,
    AskedResource,
    ChangeConfigsRequest,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    ResourceResponse,
    SettingChange,
    SettingResponse,
    SettingSynonym,
)

TOPIC, BROKER = 2, 4
OF_TOPIC, OF_BROKER, DEFAULT = 1, 4, 5  # where a value comes from
SET, DELETE = 0, 1  # operations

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
    """Return the settings of topics and brokers."""
    results = []
    for asked in request.resources:
        answer = ResourceResponse(
            resource_type=asked.resource_type, resource_name=asked.resource_name
        )
        try:
            answer.configs = await _settings(context, asked, synonyms=request.include_synonyms)
        except Refused as error:
            answer.error_code, answer.error_message = error.reason, error.message
        results.append(answer)
    return DescribeConfigsResponse(results=results)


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
    else:
        text = f"resources of type {asked.resource_type} have no settings"
        raise Refused(Error.INVALID_REQUEST, text)
    keys = asked.configuration_keys
    chosen = [one for one in shown if keys is None or one.name in keys]
    for one in chosen if synonyms else ():
        one.synonyms = [SettingSynonym(name=one.name, value=one.value, source=one.config_source)]
    return chosen


async def _topic(context: RequestContext, name: str) -> Topic:
    found = await context.topics.find([name])
    if not found:
        raise Refused(Error.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name}")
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
    responses = []
    for resource in request.resources:
        answer = AlteredResourceResponse(
            resource_type=resource.resource_type, resource_name=resource.resource_name
        )
        try:
            changes = {one.name: _changed(one) for one in resource.configs}
            await _configure(context, answer, changes, validate_only=request.validate_only)
        except Refused as error:
            answer.error_code, answer.error_message = error.reason, error.message
        responses.append(answer)
    return AlterConfigsResponse(responses=responses)


def _changed(change: SettingChange) -> str | None:
    if change.config_operation not in (SET, DELETE):
        text = f"{change.name}: values can be set and deleted, not added to lists"
        raise Refused(Error.INVALID_CONFIG, text)
    return change.value if change.config_operation == SET else None


async def alter_configs(
    context: RequestContext, request: AlterConfigsRequest
) -> AlterConfigsResponse:
    """Handle AlterConfigs, which resets every setting that it does not name to its default."""
    responses = []
    for resource in request.resources:
        answer = AlteredResourceResponse(
            resource_type=resource.resource_type, resource_name=resource.resource_name
        )
        try:
            changes: dict[str, str | None] = {}
            if resource.resource_type == TOPIC:
                topic = await _topic(context, resource.resource_name)
                changes = dict.fromkeys(topic.settings)
            changes |= {one.name: one.value for one in resource.configs}
            await _configure(context, answer, changes, validate_only=request.validate_only)
        except Refused as error:
            answer.error_code, answer.error_message = error.reason, error.message
        responses.append(answer)
    return AlterConfigsResponse(responses=responses)


async def _configure(
    context: RequestContext,
    answer: AlteredResourceResponse,
    changes: Mapping[str, str | None],
    *,
    validate_only: bool,
) -> None:
    if answer.resource_type != TOPIC:
        text = "only settings of topics can be changed; those of the service are given to `up`"
        raise Refused(Error.INVALID_REQUEST, text)
    name = answer.resource_name
    # ``configure`` refuses a topic that is not found, and records a denial in the audit log.
    for topic in (
        [await _topic(context, name)] if validate_only else await context.topics.find([name])
    ):
        check(changes, topic.settings)
    if not validate_only:
        warn_of_caveats(await context.topics.configure(name, changes), changes)
