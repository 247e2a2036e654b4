"""Reads and changes the settings of brokers for the handlers in ``configs.py``."""

from collections.abc import Mapping

from woodpecker.kafka.api.described_settings import OF_BROKER, OF_CLUSTER, described
from woodpecker.kafka.api.login import check, note, permissions_of
from woodpecker.kafka.broker_settings import AUTO_CREATE, DEFAULTS, MAY_DELETE, NUMBERS
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.topics.topic_settings import SETTINGS, Effect, Setting, Type
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.kafka.wire.topics_api import SettingResponse
from woodpecker.streaming.core.access.permissions import Action

LOG_RETENTION = "log.retention.ms"
# Tools and Kafka Connect read these to learn how the service behaves.
OF_BROKERS = {
    AUTO_CREATE: Setting(Effect.APPLIED, Type.BOOLEAN, "true"),
    "default.replication.factor": Setting(Effect.HARMLESS, Type.INT, "1"),
    MAY_DELETE: Setting(Effect.APPLIED, Type.BOOLEAN, "true"),
    "log.cleanup.policy": SETTINGS["cleanup.policy"],
    "log.retention.bytes": SETTINGS["retention.bytes"],
    LOG_RETENTION: SETTINGS["retention.ms"],
    "min.insync.replicas": SETTINGS["min.insync.replicas"],
    "advertised.listeners": Setting(Effect.APPLIED, Type.STRING),
    "broker.id": Setting(Effect.APPLIED, Type.INT),
    "node.id": Setting(Effect.APPLIED, Type.INT),
    **{
        name: Setting(Effect.APPLIED, Type.INT, str(getattr(DEFAULTS, row[0])))
        for name, row in NUMBERS.items()
    },
}


async def default_retention(context: RequestContext) -> str | None:
    """Return the cluster's ``log.retention.ms``, if it is set. Raises: KafkaRefusal."""
    found = await context.admin.default_retention_ms()
    return None if found is None else str(found)


async def broker_settings(context: RequestContext, broker: str) -> list[SettingResponse]:
    """Return this broker's settings, with the address of the one whose id is ``broker``.

    Raises: KafkaRefusal.
    """
    check(context, Action.SEE_CLUSTER_SETTINGS)
    given = await _identity(context, broker) | {
        name: value
        for name, value in context.settings.by_kafkas_names().items()
        if name == AUTO_CREATE or value != OF_BROKERS[name].default
    }
    shown, retention_ms = described(OF_BROKERS, given, OF_BROKER), await default_retention(context)
    for setting in shown:
        setting.read_only = setting.name != LOG_RETENTION
        if setting.name == LOG_RETENTION and retention_ms is not None:
            setting.value, setting.config_source = retention_ms, OF_CLUSTER
    return shown


async def _identity(context: RequestContext, broker: str) -> dict[str, str]:
    """Return a broker's id, and its address for the listener that the client has connected to."""
    session = context.session
    protocol = "SSL" if session.is_private else "PLAINTEXT"
    name = session.listener or (f"SASL_{protocol}" if session.mechanism else protocol)
    for node in await context.brokers.all(session.listener):
        if str(node.number) == broker:
            host = f"[{node.host}]" if ":" in node.host else node.host
            address = f"{name}://{host}:{node.port}"
            return {"advertised.listeners": address, "broker.id": broker, "node.id": broker}
    return {}


async def configure_brokers(
    context: RequestContext, broker: str, changes: Mapping[str, str | None], *, validate_only: bool
) -> None:
    """Change the default of all brokers, for which ``broker`` is "". Raises: KafkaRefusal.

    Deleting any other setting succeeds, because none can have been set. ``kafka-reassign-partitions
    --verify`` deletes the throttles of replication in this way.
    """
    for name, value in changes.items():
        if value is not None and (problem := _problem(broker, name, value)):
            raise KafkaRefusal(Error.INVALID_CONFIG, f"{name[:200]} {problem}")
    is_change = not broker and LOG_RETENTION in changes
    if is_change or permissions_of(context).has_only_acls:
        check(context, Action.CONFIGURE_CLUSTER)
    if is_change and not validate_only:
        value = changes[LOG_RETENTION]
        await context.admin.set_default_retention_ms(None if value is None else int(value.strip()))
        note(context, "set default retention", "")


def _problem(broker: str, name: str, value: str) -> str:
    if name != LOG_RETENTION:
        return (
            f"cannot be changed: the only dynamic broker setting is {LOG_RETENTION}. Configure "
            "each topic, or see `woodpecker up --help`"
        )
    if broker:
        return "is the same for all brokers: set it with --entity-default"
    expected = OF_BROKERS[name].expected(value)
    return f"must be {expected}, not {value[:100]!r}" if expected else ""
