"""The table of all settings, with their defaults, units and bounds."""

from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.log.rules.manifest import Options
from woodpecker.log.rules.options import BOUNDS, Bound
from woodpecker.streaming.core.cluster.bill import LONGEST_SPACING_MS
from woodpecker.streaming.core.records import MOST_PARTITIONS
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
        name="store", text="the store: a directory, a bucket's URL, or wp://host:port,host:port"
    ),
    Setting(
        name="metadata",
        text="the URL of a separate metadata store",
        bounds="etcd://..., file://...",
    ),
    Setting(
        name="buffer",
        text="a local directory for the open segments of a bucket",
        bounds="file://...",
    ),
    Setting(
        name="read_only",
        text="refuse every command that would write",
        default=False,
        bounds="true, false",
    ),
    Setting(name="output", text="how results are printed", default="table", bounds="table, json"),
    Setting(name="zone", text="the zone of this machine; nodes in the same zone are read first"),
    Setting(name="secret_file", text="a file with the secret that nodes and clients share"),
    Setting(
        name="allow_anonymous",
        text="let anyone on other machines do everything, until the service has a user or a secret",
        default=False,
        bounds="true, false",
    ),
    Setting(name="key_file", text="a file with a user's USER:KEY for the streaming service"),
    Setting(
        name="oauth_token_file",
        text="a file with a user's OAuth token, which is read again as it changes",
    ),
    Setting(
        name="tls_ca",
        text="a PEM file with the CA that signs the nodes' certificates; it turns TLS on",
    ),
    Setting(name="tls_cert", text="a PEM file with the certificate of this node or client"),
    Setting(name="tls_key", text="a PEM file with the private key of that certificate"),
    Setting(
        name="schema_registry",
        text="the schema registry with which Avro and JSON messages are decoded",
        bounds="URL",
    ),
    Setting(name="schema_registry_ca", text="a PEM file with the CA of the schema registry"),
    Setting(
        name="schema_registry_cert",
        text="a PEM file with a client certificate for the schema registry",
    ),
    Setting(name="schema_registry_key", text="a PEM file with the private key of that certificate"),
)


def _number(name: str, text: str, default: int | None, low: int, high: int) -> Setting:
    return Setting(
        name=name, text=text, default=default, unit=_unit(name), low=low, high=high,
        bounds=f"{low} .. {high}" + ("" if default is not None else ", none"),
    )  # fmt: skip


_LOGSTORE = (
    Setting(name="logstore.node", text="the permanent name of the node"),
    Setting(name="logstore.dir", text="the directory of the node's journal, on a local disk"),
    Setting(
        name="logstore.listen",
        text="the address that the node listens on",
        default="127.0.0.1:7100",
        bounds="HOST:PORT",
    ),
    Setting(
        name="logstore.advertise",
        text="the advertised address, if it differs from the listening address",
        bounds="HOST:PORT",
    ),
    Setting(name="logstore.http", text="the HTTP address for metrics and health checks", bounds="HOST:PORT"),
    Setting(
        name="logstore.http_tls",
        text="serve the HTTP address over TLS, with the certificate in tls_cert",
        default="off",
        bounds="on, off",
    ),
    Setting(name="logstore.group", text="the node's resource group, to which a log can be restricted"),
    _number(
        "logstore.journal_file_bytes", "the size of a journal file, which must exceed the largest block",
        256 << 20, 1 << 20, 4 << 30,
    ),
    _number(
        "logstore.journal_max_bytes", "the journal's capacity: at least four files, or none for the whole disk",
        None, 4 << 20, 1 << 50,
    ),
    _number("logstore.keep_free_bytes", "the disk space that the journal leaves free", 64 << 20, 0, 1 << 50),
    _number(
        "logstore.soft_full_percent", "above this share of its capacity, the node seals early and writers prefer other nodes", 70, 1, 98
    ),
    _number("logstore.hard_full_percent", "above this share of its capacity, the node refuses blocks", 85, 2, 99),
    _number("logstore.queue_max_bytes", "the memory for blocks that wait for the disk", 64 << 20, 1 << 20, 8 << 30),
    _number("logstore.cache_bytes", "the memory that caches the newest blocks for readers", 64 << 20, 0, 64 << 30),
)  # fmt: skip

_STREAMING = (
    Setting(
        name="streaming.address",
        text="the nodes or coordinators that commands connect to; by default they are found in the store",
        bounds="HOST:PORT,HOST:PORT",
    ),
    Setting(name="streaming.node", text="the permanent name of the streaming node"),
    Setting(
        name="streaming.listen",
        text="the address that the coordinator or node listens on",
        default="127.0.0.1:7300",
        bounds="HOST:PORT",
    ),
    Setting(
        name="streaming.advertise",
        text="the advertised address, if it differs from the listening address",
        bounds="HOST:PORT",
    ),
    Setting(name="streaming.http", text="the HTTP address for the console, metrics and health checks", bounds="HOST:PORT"),
    Setting(
        name="streaming.http_tls",
        text="serve the HTTP address over TLS, with the certificate in tls_cert",
        default="off",
        bounds="on, off",
    ),
    Setting(
        name="streaming.console",
        text="whether the console only shows the service, or also allows changes to it",
        default="read",
        bounds="read, write",
    ),
    Setting(
        name="streaming.console_hosts",
        text="the host names at which browsers open the console; other machines get it only if this is set",
        bounds="NAME,NAME",
    ),
    Setting(
        name="streaming.kafka",
        text="the address for Kafka clients; the advertised address follows =",
        bounds="HOST:PORT, HOST:PORT=HOST:PORT, off",
    ),
    Setting(
        name="streaming.kafka_auto_create",
        text="create a topic when a Kafka client asks for one that does not exist",
        default="on",
        bounds="on, off",
    ),
    Setting(
        name="streaming.client_certificates",
        text="with tls_ca, require a certificate from native clients; with off, a key or the secret is enough",
        default="on",
        bounds="on, off",
    ),
    Setting(
        name="streaming.kafka_client_certificates",
        text="with tls_ca, require a certificate from Kafka clients; it can also identify the user",
        default="off",
        bounds="on, off",
    ),
    Setting(
        name="streaming.oauth_issuer",
        text="accept the OAuth tokens of this issuer, and refuse clients without a login",
        bounds="URL",
    ),
    Setting(
        name="streaming.oauth_audience",
        text="the audiences of which a token must name one",
        bounds="NAME,NAME",
    ),
    Setting(name="streaming.oauth_audience_claim", text="the claim of a token that names its audience", default="aud"),
    Setting(
        name="streaming.oauth_user_claim",
        text="the claims of a token, of which the first that it has names the user",
        default="sub",
        bounds="CLAIM,CLAIM",
    ),
    Setting(
        name="streaming.oauth_groups_claim",
        text="the claims of a token that name the user's groups or roles",
        bounds="CLAIM,CLAIM",
    ),
    Setting(
        name="streaming.oauth_jwks_url",
        text="where the issuer's keys are, which may be a file; by default its discovery document tells",
        bounds="URL",
    ),
    Setting(name="streaming.oauth_jwks_token_file", text="a file with a token for the requests to the issuer"),
    Setting(name="streaming.oauth_ca", text="a PEM file with the CA of the issuer, to trust instead of the system's"),
    Setting(
        name="streaming.oauth_proxy",
        text="the proxy for the requests to the issuer; by default HTTPS_PROXY tells",
        bounds="URL, off",
    ),
    Setting(
        name="streaming.oauth_issuers",
        text="more issuers by name, each with its own settings, users and groups",
        bounds="JSON",
    ),
    Setting(
        name="streaming.mode",
        text="the mode of new pchannels; by default the store chooses it",
        bounds=", ".join(BOUNDS["mode"].choices),
    ),
    _number(
        "streaming.pchannels",
        "the number of shared logs in a new store, by default one per process; you can add more later, but not remove any",
        STREAM_DEFAULTS.pchannels, 1, 4096,
    ),
    _number(
        "streaming.expected_nodes",
        "an alert fires if fewer processes run, and a new cluster waits up to 15 s for this many",
        0, 0, 4096,
    ),
    _number(
        "streaming.session_ttl_ms", "a coordinator or node is considered dead after this long without a heartbeat (by default 30 s in a bucket)",
        STREAM_DEFAULTS.session_ttl_ms, 500, 600_000,
    ),
    _number(
        "streaming.beat_ms", "the time between heartbeats, which must be less than a third of session_ttl_ms",
        STREAM_DEFAULTS.beat_ms, 100, 200_000,
    ),
    _number(
        "streaming.memory_bytes", "the memory of the server with its workers and journal (by default the container's limit, or else the machine's)",
        None, 256 << 20, 1 << 50,
    ),
    _number(
        "streaming.tail_bytes", "the most memory that caches the newest messages for consumers",
        STREAM_DEFAULTS.tail_bytes, 1 << 20, 1 << 40,
    ),
    Setting(
        name="streaming.workers",
        text="the number of streaming processes, on consecutive ports; auto starts one per core, up to 8",
        default=1, low=1, high=64, word="auto", bounds="1 .. 64, auto",
    ),
    _number(
        "streaming.linger_ms", "how long a busy log collects messages before it writes; longer means fewer requests and higher latency",
        0, 0, LONGEST_SPACING_MS,
    ),
    _number(
        "streaming.max_cost_per_month",
        "the service's monthly budget for bucket requests, in dollars at S3's prices; busy logs write less often to stay within it",
        None, 1, 1_000_000,
    ),
    Setting(
        name="streaming.put_budget",
        text="after the cluster has shrunk, its busy logs write less often, so that the bill shrinks too",
        default="on",
        bounds="on, off",
    ),
    Setting(
        name="streaming.slow_producers",
        text="if archiving has fallen behind for a minute, the producers of the heaviest topics are slowed",
        default="on",
        bounds="on, off",
    ),
    _number(
        "streaming.metrics_limit",
        "how many topics, groups and subscriptions each metric names; the rest are summed, and 0 turns these metrics off",
        STREAM_DEFAULTS.metrics_limit, 0, 10_000,
    ),
    _number(
        "streaming.kafka_partitions",
        "the partitions of a topic that a Kafka client creates without giving their number (num.partitions)",
        1, 1, MOST_PARTITIONS,
    ),
    _number(
        "streaming.kafka_rebalance_delay_ms",
        "how long an empty Kafka group waits for more members (group.initial.rebalance.delay.ms)",
        3_000, 0, 300_000,
    ),
    _number(
        "streaming.kafka_min_session_ms",
        "the shortest session timeout that a Kafka consumer may ask for (group.min.session.timeout.ms)",
        6_000, 1, 86_400_000,
    ),
    _number(
        "streaming.kafka_max_session_ms",
        "the longest session timeout that a Kafka consumer may ask for (group.max.session.timeout.ms)",
        1_800_000, 1, 86_400_000,
    ),
    _number(
        "streaming.direct_port",
        "a second port on which busy Python clients bypass gRPC; 0 turns it off, and the default is a free port on loopback only",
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
