"""The table of all settings, with their defaults, units and bounds."""

from __future__ import annotations

from dataclasses import dataclass

from woodpecker.core.manifest import Options
from woodpecker.core.options import BOUNDS, Bound
from woodpecker.streaming.core.bill import LONGEST_SPACING_MS
from woodpecker.streaming.settings import DEFAULTS as STREAM_DEFAULTS

PREFIX = "WOODPECKER_"

Value = str | int | bool | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """One setting: what it is, and what it may be. With ``high`` it is a whole number."""

    name: str
    text: str
    default: Value = None
    unit: str = ""
    bounds: str = ""
    low: int = 0
    high: int | None = None
    word: str = ""  # that is accepted instead of a number

    @property
    def variable(self) -> str:
        """Its name in the environment."""
        return PREFIX + self.name.upper().replace(".", "_")


def _unit(name: str) -> str:
    units = {"_bytes": "bytes", "_ms": "ms", "_s": "s"}
    return next((unit for end, unit in units.items() if name.endswith(end)), "")


def bounds_text(bound: Bound) -> str:
    """What a log option may be, for people."""
    numbers = f"{bound.low} .. {bound.high}" + (
        f" in steps of {bound.step}" if bound.step > 1 else ""
    )
    text = "name,name" if bound.is_list else ", ".join(bound.choices) or numbers
    return f"{text}, none" if bound.nullable else text


_PLAIN = (
    Setting(
        name="store", text="URL of the store, a directory, or wp://host:port,host:port of its nodes"
    ),
    Setting(name="metadata", text="URL of another metadata store", bounds="etcd://..., file://..."),
    Setting(name="buffer", text="directory for open segments of a bucket", bounds="file://..."),
    Setting(name="read_only", text="never write", default=False, bounds="true, false"),
    Setting(name="output", text="how results are printed", default="table", bounds="table, json"),
    Setting(name="zone", text="zone of this machine: nodes of the same one are read first"),
    Setting(name="secret_file", text="file with the secret that nodes and clients share"),
    Setting(name="key_file", text="file with USER:KEY of a user of the streaming service"),
    Setting(name="tls_ca", text="PEM file: who signs the nodes' certificates; turns TLS on"),
    Setting(name="tls_cert", text="PEM file: certificate of this node or client"),
    Setting(name="tls_key", text="PEM file: its private key"),
)


def _number(name: str, text: str, default: int | None, low: int, high: int) -> Setting:
    return Setting(
        name=name, text=text, default=default, unit=_unit(name), low=low, high=high,
        bounds=f"{low} .. {high}" + ("" if default is not None else ", none"),
    )  # fmt: skip


_LOGSTORE = (
    Setting(name="logstore.node", text="name of the node, for ever"),
    Setting(name="logstore.dir", text="directory of its journal, on a local disk"),
    Setting(
        name="logstore.listen",
        text="where it listens",
        default="127.0.0.1:7100",
        bounds="HOST:PORT",
    ),
    Setting(
        name="logstore.advertise",
        text="where others reach it (default: listen)",
        bounds="HOST:PORT",
    ),
    Setting(name="logstore.http", text="where metrics and health are served", bounds="HOST:PORT"),
    Setting(name="logstore.group", text="resource group: logs can be kept to one"),
    _number(
        "logstore.journal_file_bytes", "size of a journal file; the largest block is a little less",
        256 << 20, 1 << 20, 4 << 30,
    ),
    _number(
        "logstore.journal_max_bytes", "room for the journal: at least four files, none: the disk",
        None, 4 << 20, 1 << 50,
    ),
    _number("logstore.keep_free_bytes", "of the disk, never used", 64 << 20, 0, 1 << 50),
    _number(
        "logstore.soft_full_percent", "of that room in use: seal early, prefer other nodes", 70, 1, 98
    ),
    _number("logstore.hard_full_percent", "of that room in use: refuse blocks", 85, 2, 99),
    _number("logstore.queue_max_bytes", "blocks that wait for the disk", 64 << 20, 1 << 20, 8 << 30),
    _number("logstore.cache_bytes", "newest blocks in memory for readers", 64 << 20, 0, 64 << 30),
)  # fmt: skip

_STREAMING = (
    Setting(
        name="streaming.address",
        text="nodes or coordinators that commands ask (default: those on record in the store)",
        bounds="HOST:PORT,HOST:PORT",
    ),
    Setting(name="streaming.node", text="name of a streaming node, for ever"),
    Setting(
        name="streaming.listen",
        text="where a coordinator or node listens",
        default="127.0.0.1:7300",
        bounds="HOST:PORT",
    ),
    Setting(
        name="streaming.advertise",
        text="where others reach it (default: listen)",
        bounds="HOST:PORT",
    ),
    Setting(name="streaming.http", text="where metrics and health are served", bounds="HOST:PORT"),
    Setting(
        name="streaming.console",
        text="what people may do at that address: look, or also reset subscriptions and drain members",
        default="read",
        bounds="read, write",
    ),
    Setting(
        name="streaming.kafka",
        text="where Kafka's clients are served; behind = what they are told",
        bounds="HOST:PORT, HOST:PORT=HOST:PORT, off",
    ),
    Setting(
        name="streaming.kafka_auto_create",
        text="topics make themselves when Kafka's clients ask for them",
        default="on",
        bounds="on, off",
    ),
    Setting(
        name="streaming.client_certificates",
        text="with tls_ca: clients need a certificate of it; off: a key or the secret will do",
        default="on",
        bounds="on, off",
    ),
    Setting(
        name="streaming.kafka_client_certificates",
        text="with tls_ca: Kafka's clients need a certificate of it too, which may name their user",
        default="off",
        bounds="on, off",
    ),
    Setting(
        name="streaming.mode",
        text="mode of the logs of new pchannels (default: the store's)",
        bounds=", ".join(BOUNDS["mode"].choices),
    ),
    _number(
        "streaming.pchannels",
        "shared logs in a new store; more can be added, none removed (by default one for each process)",
        STREAM_DEFAULTS.pchannels, 1, 4096,
    ),
    _number(
        "streaming.session_ttl_ms", "a coordinator or node not heard of for so long is gone (by default 30 s in a bucket)",
        STREAM_DEFAULTS.session_ttl_ms, 500, 600_000,
    ),
    _number(
        "streaming.beat_ms", "between signs of life: below a third of session_ttl_ms",
        STREAM_DEFAULTS.beat_ms, 100, 200_000,
    ),
    _number(
        "streaming.tail_bytes", "newest messages that a node keeps in memory for readers",
        STREAM_DEFAULTS.tail_bytes, 1 << 20, 1 << 40,
    ),
    Setting(
        name="streaming.workers",
        text="streaming processes on this machine, each on the next higher ports; auto: one for each core, at most 8",
        default=1, low=1, high=64, word="auto", bounds="1 .. 64, auto",
    ),
    _number(
        "streaming.linger_ms", "a busy log collects messages for this long before it writes: fewer requests, more latency",
        0, 0, LONGEST_SPACING_MS,
    ),
    _number(
        "streaming.max_cost_per_month",
        "dollars for the whole service's requests to its bucket, at S3's prices; busy logs write less often to stay within it",
        None, 1, 1_000_000,
    ),
    _number(
        "streaming.metrics_limit",
        "how many topics, groups and subscriptions each metric names; the rest are summed, and 0 turns these metrics off",
        STREAM_DEFAULTS.metrics_limit, 0, 10_000,
    ),
    _number(
        "streaming.direct_port",
        "a second port, where busy Python clients go around gRPC; 0: off (by default any free one, on loopback only)",
        None, 0, 65_535,
    ),
)  # fmt: skip


def _settings() -> dict[str, Setting]:
    defaults = Options()
    options = [
        Setting(
            name=f"log.{name}",
            text=bound.text,
            default=None if name == "mode" else getattr(defaults, name),
            unit=_unit(name),
            bounds=bounds_text(bound),
        )
        for name, bound in BOUNDS.items()
    ]
    return {setting.name: setting for setting in (*_PLAIN, *options, *_LOGSTORE, *_STREAMING)}


SETTINGS = _settings()
