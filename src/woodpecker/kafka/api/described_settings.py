"""Presents settings with their defaults and sources, for DescribeConfigs and CreateTopics."""

from collections.abc import Mapping

from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.topics.topic_settings import MAX_BYTES, SETTINGS, Setting, Type, caveats
from woodpecker.kafka.topics.values import Topic
from woodpecker.kafka.wire.topics_api import SettingResponse
from woodpecker.streaming.core.channels.topic_attributes import RETENTION
from woodpecker.streaming.core.mirror.source import HAS_GROWN

# Kafka's numbers for where a value comes from.
OF_TOPIC, OF_CLUSTER, OF_BROKER, DEFAULT, OF_GROUP = 1, 3, 4, 5, 8


def described(
    known: Mapping[str, Setting], given: Mapping[str, str], source: int
) -> list[SettingResponse]:
    """Return the settings that are given or have a default, ordered by name."""
    values = {
        name: setting.default for name, setting in known.items() if setting.default is not None
    }
    return [
        SettingResponse(
            name=name,
            value=value,
            config_source=source if name in given else DEFAULT,
            config_type=known[name].type if name in known else Type.STRING,
        )
        for name, value in sorted({**values, **given}.items())
    ]


def described_topic(broker: BrokerSettings, topic: Topic) -> list[SettingResponse]:
    """Return the settings of a topic, including those that it has inherited."""
    shown = described(SETTINGS, topic.settings, OF_TOPIC)
    reasons = caveats(topic.settings, topic.active)
    for setting in shown:
        if setting.name in reasons:
            setting.documentation = f"Not enforced: {reasons[setting.name]}."
        is_inherited = setting.name == RETENTION and setting.config_source == DEFAULT
        if is_inherited and topic.inherited_retention_ms not in (None, setting.value):
            setting.value, setting.config_source = topic.inherited_retention_ms, OF_CLUSTER
        is_inherited = setting.name == MAX_BYTES and setting.config_source == DEFAULT
        if is_inherited and setting.value != str(broker.batch_max_bytes):
            setting.value, setting.config_source = str(broker.batch_max_bytes), OF_BROKER
    if topic.has_grown:
        shown.append(read_only(HAS_GROWN, "true", Type.BOOLEAN))
    return shown


def read_only(name: str, value: str, kind: Type) -> SettingResponse:
    """Present a fact about a topic as a setting that nobody has given."""
    return SettingResponse(
        name=name, value=value, read_only=True, config_source=DEFAULT, config_type=kind
    )
