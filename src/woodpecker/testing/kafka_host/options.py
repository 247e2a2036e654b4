"""Turns the arguments of ``KafkaBroker``, with Kafka's names for its settings, into options. Pure."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from difflib import get_close_matches

from woodpecker.errors import InvalidRequest
from woodpecker.kafka.broker_settings import (
    AUTO_CREATE,
    INT_MAX,
    MAY_DELETE,
    NUMBERS,
    BrokerSettings,
)
from woodpecker.streaming.core.access.names import check_user_name
from woodpecker.streaming.core.channels.topic_attributes import LONG_MAX

IDS = ("node.id", "broker.id")
# As in Kafka, the first one that is given counts.
RETENTION_UNITS_MS = {
    "log.retention.ms": 1,
    "log.retention.minutes": 60_000,
    "log.retention.hours": 3_600_000,
}
SUPER_USERS = "super.users"
AUTHORIZER = "authorizer.class.name"
CLUSTER_ID = "cluster.id"
CREATE_TOPICS = "create.topics"
_ALIASES = {"CLUSTER_ID": CLUSTER_ID, "kraft.cluster.id": CLUSTER_ID}
_TOPIC = re.compile(r"([^:]+):([1-9][0-9]{0,8})(?::[0-9]+(?::([^:]+))?)?")
APPLIED = (
    *IDS,
    CLUSTER_ID,
    CREATE_TOPICS,
    AUTO_CREATE,
    MAY_DELETE,
    *RETENTION_UNITS_MS,
    SUPER_USERS,
    AUTHORIZER,
    *NUMBERS,
)
# A container needs these to run as a single node or to allow short timeouts. This broker does anyway.
NEEDLESS = (
    "controller.listener.names",
    "controller.quorum.voters",
    "default.replication.factor",
    "group.consumer.min.heartbeat.interval.ms",
    "group.consumer.min.session.timeout.ms",
    "group.share.min.heartbeat.interval.ms",
    "group.share.min.session.timeout.ms",
    "inter.broker.listener.name",
    "log.dirs",
    "min.insync.replicas",
    "offsets.topic.num.partitions",
    "offsets.topic.replication.factor",
    "process.roles",
    "share.coordinator.state.topic.min.isr",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.min.isr",
    "transaction.state.log.num.partitions",
    "transaction.state.log.replication.factor",
    "zookeeper.connect",
)
_ONE_LISTENER = "it has one listener on 127.0.0.1, so give only a port"
_INSTEAD = {
    "listeners": _ONE_LISTENER,
    "advertised.listeners": _ONE_LISTENER,
    "listener.security.protocol.map": _ONE_LISTENER,
    "port": "give the port as an option of its own",
    "sasl.enabled.mechanisms": "give it users, who can log in with PLAIN and SCRAM",
    "allow.everyone.if.no.acl.found": "it is always false, so give each user ACLs",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Describes one test broker.

    Attributes:
        users: the password of each user.
        topics: the number of partitions and the settings of each topic that it starts with.
    """

    port: int
    settings: BrokerSettings
    retention_ms: int | None
    users: Mapping[str, str]
    super_users: frozenset[str]
    topics: Mapping[str, tuple[int, dict[str, str]]]


def parse_options(port: int, config: Mapping[str, str], users: Mapping[str, str]) -> Options:
    """Validate the arguments. Raises: InvalidRequest, which names the setting or the user."""
    given = _by_kafkas_names(config)
    numbers = {
        attribute: _number(given, name, low, high)
        for name, (attribute, low, high) in NUMBERS.items()
        if name in given
    }
    ids = {_number(given, name, 0, INT_MAX) for name in IDS if name in given}
    if len(ids) > 1:
        raise InvalidRequest("node.id and broker.id differ: give only one of them")
    if CLUSTER_ID in given and not re.fullmatch("[!-~]{1,255}", given[CLUSTER_ID]):
        raise InvalidRequest(
            f"{CLUSTER_ID}={given[CLUSTER_ID]!r}: give 1 to 255 ASCII characters without spaces"
        )
    usual = BrokerSettings(
        is_for_tests=True,
        # Waiting for more group members pays off only when many machines start together.
        first_wait_ms=0,
        first_id=min(ids, default=1),
        cluster_id=given.get(CLUSTER_ID, ""),
        ignores_denials=not _has_authorizer(given),
        auto_create=_is_on(given, AUTO_CREATE),
        may_delete=_is_on(given, MAY_DELETE),
    )
    settings = replace(usual, **numbers)  # type: ignore[arg-type]  # these fields are all numbers
    settings.check()
    for name in users:
        check_user_name(name)
    return Options(
        port=port,
        settings=settings,
        retention_ms=_retention_ms(given),
        users=users,
        super_users=_super_users(given, users),
        topics=_topics(given.get(CREATE_TOPICS, "")),
    )


def _by_kafkas_names(config: Mapping[str, str]) -> dict[str, str]:
    """Also accept the variables of Kafka's images, such as ``KAFKA_NUM_PARTITIONS``."""
    given, refused = {}, []
    for spelled, value in config.items():
        variable = re.fullmatch(r"KAFKA_(?:CFG_)?([A-Z_]+)", spelled)
        name = variable[1].lower().replace("_", ".") if variable else spelled
        name = _ALIASES.get(name, name)
        if name not in APPLIED and name not in NEEDLESS:
            refused.append(f"{spelled!r}: {_advice_for(name)}")
        elif re.search(r"\s[\w.]+=", value):
            raise InvalidRequest(f"{spelled}={value!r}: give each setting separately")
        # A later value wins, so that a marker overrides the configuration in either spelling.
        given[name] = value.strip()
    if refused:
        raise InvalidRequest(
            f"the test broker has no setting {'; and no '.join(refused)} "
            "(`woodpecker docs test-broker-settings` lists its settings)"
        )
    return given


def _advice_for(name: str) -> str:
    meant = get_close_matches(name.lower()[:100], [*APPLIED, *NEEDLESS], 1, 0.85)
    return _INSTEAD.get(name) or (f"did you mean {meant[0]}?" if meant else "leave it out")


def _number(given: Mapping[str, str], name: str, low: int, high: int) -> int:
    text = given[name]
    if not re.fullmatch(r"[+-]?[0-9]{1,19}", text) or not low <= int(text) <= high:
        raise InvalidRequest(f"{name}={text!r}: give a whole number from {low} to {high}")
    return int(text)


def _is_on(given: Mapping[str, str], name: str) -> bool:
    text = given.get(name, "true").lower()
    if text not in ("true", "false"):
        raise InvalidRequest(f"{name}={given[name]!r}: give true or false")
    return text == "true"


def _topics(text: str) -> dict[str, tuple[int, dict[str, str]]]:
    """Parse the list of wurstmeister's image. The number of replicas has no effect."""
    topics = {}
    for entry in filter(None, map(str.strip, text.split(","))):
        found = _TOPIC.fullmatch(entry)
        if found is None:
            raise InvalidRequest(
                f"{CREATE_TOPICS} has {entry!r}: give NAME:PARTITIONS:REPLICAS and an optional "
                "cleanup policy, as in orders:3:1,prices:1:1:compact"
            )
        name, partitions, policy = found.groups()
        if name in topics:
            raise InvalidRequest(f"{CREATE_TOPICS} has {name!r} twice: keep one")
        topics[name] = int(partitions), {"cleanup.policy": policy} if policy else {}
    return topics


def _retention_ms(given: Mapping[str, str]) -> int | None:
    found = [
        max(-1, unit_ms * _number(given, name, -1, LONG_MAX // unit_ms))
        for name, unit_ms in RETENTION_UNITS_MS.items()
        if name in given
    ]
    return found[0] if found else None


def _has_authorizer(given: Mapping[str, str]) -> bool:
    return SUPER_USERS in given or bool(given.get(AUTHORIZER))


def _super_users(given: Mapping[str, str], users: Mapping[str, str]) -> frozenset[str]:
    """As in a Kafka without an authorizer, all users may do everything unless ACLs are asked for."""
    if not _has_authorizer(given):
        return frozenset(users)
    if not users:
        raise InvalidRequest(
            f"{SUPER_USERS} and {AUTHORIZER} need users, because ACLs apply only to clients that "
            "log in: give the test broker some"
        )
    principals = [user.strip() for user in given.get(SUPER_USERS, "").split(";") if user.strip()]
    names = {f"User:{name}": name for name in users}
    for principal in principals:
        if principal not in names:
            raise InvalidRequest(
                f"{SUPER_USERS} names {principal!r}: give some of {';'.join(names)}"
            )
    return frozenset(names[principal] for principal in principals)
