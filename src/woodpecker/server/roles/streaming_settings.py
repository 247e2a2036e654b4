"""The settings of a process of the streaming service, and their validation."""

import re
from collections.abc import Mapping
from dataclasses import field, fields, replace
from typing import Any

from woodpecker.app.store.urls import as_url
from woodpecker.base.host.machine import usable_cores
from woodpecker.base.host.memory import available_bytes
from woodpecker.base.host.sockets import is_loopback
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.security.credentials import ANY_HOST, Access, make_access, parse_address
from woodpecker.errors import InvalidRequest
from woodpecker.kafka.broker_settings import BrokerSettings
from woodpecker.kafka.server import Listener, parse_listener
from woodpecker.log.rules.costs import is_billed
from woodpecker.log.rules.ids import check_name
from woodpecker.server.console.origin_check import parse_hosts
from woodpecker.server.process import has_http_tls, is_on
from woodpecker.streaming.auth import issuer, issuer_settings
from woodpecker.streaming.member import Roles
from woodpecker.streaming.settings import DEFAULTS, StreamSettings
from woodpecker.tables.schemas.registry import SchemaRegistry, configured

# Each worker has an interpreter of its own, and on a bucket it adds a busy log to the bill.
AUTO_MOST_WORKERS, AUTO_WORKER_BYTES = 8, 512 << 20
TEST_VARIABLE = "WOODPECKER_TEST_SETTINGS"
# The fields of ``StreamSettings`` that a user can set.
SWITCHES = ("put_budget", "slow_producers")
STREAM = (
    "pchannels",
    "expected_nodes",
    "session_ttl_ms",
    "beat_ms",
    "memory_bytes",
    "tail_bytes",
    "linger_ms",
    "max_cost_per_month",
    "metrics_limit",
)
# The fields of ``BrokerSettings`` that a user can set, by the names of their settings.
BROKER = {
    "kafka_partitions": "partitions",
    "kafka_rebalance_delay_ms": "first_wait_ms",
    "kafka_min_session_ms": "session_min_ms",
    "kafka_max_session_ms": "session_max_ms",
}
OFF = "off"
DEFAULT = Listener(host="127.0.0.1", port=9092)


@dataclass(frozen=True, slots=True, kw_only=True)
class KafkaSettings:
    """The settings of the Kafka role.

    If ``listeners`` is None, the role listens at ``usual``, provided that this address is free.
    """

    listeners: tuple[Listener, ...] | None
    access: Access
    broker: BrokerSettings = field(default_factory=BrokerSettings)
    asks_certificates: bool = False
    usual: Listener = DEFAULT


def make_kafka_settings(
    values: Mapping[str, Any], access: Access, *, is_alone: bool
) -> KafkaSettings | None:
    """Build the role's settings from values by name, or return None if Kafka is not served.

    The names have no table prefix. ``is_alone`` means that the process is the whole service, which
    serves Kafka by default.

    Raises: InvalidRequest.
    """
    text = values.get("kafka")
    numbers = {attribute: values[name] for name, attribute in BROKER.items() if name in values}
    broker = BrokerSettings(auto_create=is_on(values, "kafka_auto_create"), **numbers)
    if broker.session_min_ms > broker.session_max_ms:
        raise InvalidRequest(
            f"kafka_min_session_ms {broker.session_min_ms} is above kafka_max_session_ms "
            f"{broker.session_max_ms}: change one of them"
        )
    asks_certificates = "kafka_client_certificates" in values and is_on(
        values, "kafka_client_certificates"
    )
    if asks_certificates and access.tls_ca is None:
        raise InvalidRequest(
            "kafka_client_certificates is on: give --tls-ca, the authority that signs those certificates"
        )
    if text == OFF or (text is None and not (is_alone and "kafka" in values)):
        return None
    return KafkaSettings(
        listeners=None if text is None else tuple(map(parse_listener, text.split(","))),
        access=access,
        broker=broker,
        asks_certificates=asks_certificates,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessSettings:
    """The validated settings of a process of the streaming service.

    Attributes:
        stream: None if the process is the whole service. Settings that are not in ``chosen`` are
            then picked to suit its store.
        when_lost: the explanation and advice shown when another process takes the node's name.
        kafka: None if Kafka clients are not served.
        oauth: the issuers whose tokens are accepted.
        is_exposed: other machines can connect to one of its ports for clients, and need no
            certificate.
        allows_anonymous: the operator has asked for an open service.
        workers: the number of streaming processes that run together.
        worker: the number of this one among them. Worker 1 supervises the others.
    """

    roles: Roles
    listen: str
    advertise: str | None
    http: tuple[str, int] | None
    store: str
    metadata: str | None
    buffer: str | None
    stream: StreamSettings | None
    access: Access
    http_tls: bool = False
    console_writes: bool = False
    console_hosts: frozenset[str] = frozenset()
    schema_registry: SchemaRegistry | None = None
    chosen: Mapping[str, Any] = field(default_factory=dict)
    when_lost: str = "another process is using its name; give each node a unique name"
    kafka: KafkaSettings | None = None
    oauth: tuple[issuer.IssuerSettings, ...] = ()
    is_exposed: bool = False
    allows_anonymous: bool = False
    direct_port: int | None = None
    workers: int = 1
    worker: int = 1


def make_settings(
    values: Mapping[str, Any],
    environ: Mapping[str, str],
    *,
    coordinator: bool,
    node: bool,
    chosen: Mapping[str, Any] | None = None,
) -> ProcessSettings:
    """Build the settings from values by name, where the names have no table prefix.

    ``chosen`` is for a single-process service. It holds the ``STREAM`` settings that the user set.

    Raises: InvalidRequest: a setting is missing or wrong, or contradicts another.
    """
    if node and not values["node"]:
        raise InvalidRequest("--node is missing: give this node a name, and never change it")
    host, _ = parse_address(str(values["listen"]), "--listen")
    if values["advertise"] is not None:
        parse_address(str(values["advertise"]), "--advertise")
    elif host in ANY_HOST:
        raise InvalidRequest(
            f"--listen {values['listen']} is a wildcard address: give --advertise HOST:PORT with the address at which "
            "clients, nodes and coordinators reach this process"
        )
    if node and values.get("max_cost_per_month") is not None:
        _check_cost_limit(values)
    stream, switches = None, {name: False for name in SWITCHES if not is_on(values, name)}
    if chosen is None:
        given: dict[str, Any] = {name: values[name] for name in STREAM if name in values}
        stream = _checked(replace(DEFAULTS, **given | switches))
    elif {"beat_ms", "session_ttl_ms"} <= set(chosen):
        _checked(replace(DEFAULTS, **chosen))
    access_names = ("secret_file", "tls_ca", "tls_cert", "tls_key", "zone")
    access = make_access(environ, **{name: values[name] for name in access_names})
    access = replace(access, asks_certificates=is_on(values, "client_certificates"))
    kafka = make_kafka_settings(values, access, is_alone=coordinator and node) if node else None
    return ProcessSettings(
        roles=Roles(
            coordinator=coordinator,
            node=check_name(str(values["node"]), "node") if node else "",
            zone=values["zone"] or "",
            mode=values["mode"],
        ),
        listen=str(values["listen"]),
        advertise=values["advertise"],
        http=None if values["http"] is None else parse_address(str(values["http"]), "--http"),
        http_tls=has_http_tls(values, access),
        store=str(values["store"]),
        metadata=values["metadata"],
        buffer=values["buffer"],
        stream=stream,
        chosen={**(chosen or {}), **switches},
        access=access,
        direct_port=values.get("direct_port"),
        workers=_workers(values) if node else 1,
        console_writes=values.get("console") == "write",
        console_hosts=parse_hosts(values.get("console_hosts") or ""),
        schema_registry=configured(values.get),
        oauth=issuer_settings.configured(values.get),
        kafka=kafka,
        is_exposed=_is_exposed(host, access, kafka, is_member=chosen is None),
        allows_anonymous=bool(values.get("allow_anonymous")),
    )


def _is_exposed(host: str, access: Access, kafka: KafkaSettings | None, *, is_member: bool) -> bool:
    """[C1000] Return whether a client on another machine can connect without a certificate.

    The listening address decides, and not the client's, because a proxy makes every client look local.
    """
    hosts = [] if access.tls_ca is not None and access.asks_certificates else [host]
    if kafka is not None and not kafka.asks_certificates:
        usual = [host] if is_member else []
        hosts += (
            usual if kafka.listeners is None else [listener.host for listener in kafka.listeners]
        )
    return not all(map(is_loopback, hosts))


def _workers(values: Mapping[str, Any]) -> int:
    """Return the number of workers. Raises: InvalidRequest: some could never get a log."""
    wanted, pchannels = values.get("workers", 1), values.get("pchannels")
    if wanted == "auto":
        fitting = (values.get("memory_bytes") or available_bytes()) // AUTO_WORKER_BYTES
        return max(1, min(usable_cores(), fitting, pchannels or fitting, AUTO_MOST_WORKERS))
    if pchannels is not None and pchannels < wanted:
        raise InvalidRequest(
            f"--workers {wanted} with --pchannels {pchannels}: each worker needs a log of its own; "
            "leave --pchannels out, or raise it"
        )
    return int(wanted)


def _check_cost_limit(values: Mapping[str, Any]) -> None:
    """Refuse a limit on the cost where waiting for fuller blocks would save nothing."""
    if not is_billed(as_url(values["store"]).lower()):
        why = "this store is not a bucket"
    elif values["buffer"] is not None:
        why = "with --buffer they go to a local file"
    elif values["mode"] not in (None, "object"):
        why = f"streaming.mode is {values['mode']}"
    else:
        return
    raise InvalidRequest(
        f"--max-cost-per-month limits the requests that write messages to a bucket, but {why}: "
        "leave it out"
    )


def _checked(stream: StreamSettings) -> StreamSettings:
    if 3 * stream.beat_ms > stream.session_ttl_ms:
        raise InvalidRequest(
            f"beat_ms {stream.beat_ms} is above a third of session_ttl_ms {stream.session_ttl_ms}: one lost heartbeat "
            "would end a session"
        )
    return stream


def with_test_settings(stream: StreamSettings, environ: Mapping[str, str]) -> StreamSettings:
    """Apply ``WOODPECKER_TEST_SETTINGS``, by which tests shorten intervals in real processes.

    It has the form ``archive_interval_ms=200,archive_min_age_ms=0``.

    Raises: InvalidRequest: an item does not name a field of ``StreamSettings`` and a number.
    """
    numbers = {
        spec.name for spec in fields(stream) if isinstance(getattr(DEFAULTS, spec.name), int)
    }
    changes: dict[str, Any] = {}
    for item in filter(None, environ.get(TEST_VARIABLE, "").split(",")):
        found = re.fullmatch(r"\s*(\w+)=([0-9]{1,18})\s*", item)
        if found is None or found[1] not in numbers:
            raise InvalidRequest(f"{TEST_VARIABLE}: {item!r} is not SETTING=NUMBER")
        changes[found[1]] = int(found[2])
    return replace(stream, **changes)


def alone_with(chosen: Mapping[str, Any], suited: StreamSettings) -> StreamSettings:
    """Return the settings of a single-process service: ``suited``, overridden by ``chosen``.

    A session must last three heartbeats, so whichever of the two was not chosen is adjusted.
    """
    found = replace(suited, **chosen)
    if "beat_ms" not in chosen:
        return replace(found, beat_ms=min(found.beat_ms, found.session_ttl_ms // 3))
    return replace(found, session_ttl_ms=max(found.session_ttl_ms, 3 * found.beat_ms))
