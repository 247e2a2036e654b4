"""Every setting counts in `woodpecker up`, wherever it is set."""

import functools
from pathlib import Path
from typing import Any

import pytest
from tests.unit.cli.kit import Cli
from typer.testing import CliRunner

from woodpecker.cli.common import serving
from woodpecker.cli.main import app
from woodpecker.config import SETTINGS
from woodpecker.server.roles.streaming_settings import ProcessSettings, alone_with
from woodpecker.server.roles.workers import decode_settings, encode_settings, worker_settings
from woodpecker.streaming.auth.issuer import IssuerSettings
from woodpecker.streaming.settings import DEFAULTS
from woodpecker.streaming.standalone import BUCKET_SETTINGS

GIVEN = {
    "metadata": "etcd://127.0.0.1:1/x",
    "buffer": "file:///tmp/buffer",
    "zone": "eu",
    "allow_anonymous": "true",
    "secret_file": str(Path(__file__).parents[3] / ".gitignore"),  # any short file
    "tls_ca": __file__,
    "schema_registry": "http://127.0.0.1:8081",
    "streaming.listen": "127.0.0.1:7301",
    "streaming.http": "127.0.0.1:7302",
    "streaming.console": "write",
    "streaming.console_hosts": "ops.example.com",
    "streaming.kafka": "inner@127.0.0.1:9093,outer@127.0.0.1:9094=kafka.example:9092",
    "streaming.client_certificates": "off",
    "streaming.kafka_auto_create": "off",
    "streaming.kafka_partitions": "3",
    "streaming.kafka_rebalance_delay_ms": "0",
    "streaming.kafka_min_session_ms": "1000",
    "streaming.kafka_max_session_ms": "60000",
    "streaming.direct_port": "7301",
    "streaming.mode": "object",
    "streaming.pchannels": "7",
    "streaming.linger_ms": "50",
    "streaming.put_budget": "off",
    "streaming.slow_producers": "off",
    "streaming.expected_nodes": "2",
    "streaming.workers": "2",
    "streaming.metrics_limit": "0",
    "streaming.session_ttl_ms": "9000",
    "streaming.beat_ms": "500",
    "streaming.memory_bytes": "900000000",
    "streaming.tail_bytes": "2000000",
}
ELSEWHERE = {
    "store": "given by --store here",
    "output": "of the ready line",
    "read_only": "refused",
    "tls_cert": "with tls_key",
    "tls_key": "with tls_cert",
    "schema_registry_ca": "with schema_registry",
    "schema_registry_cert": "with schema_registry",
    "schema_registry_key": "with schema_registry",
    "key_file": "of clients that are users",
    "oauth_token_file": "of clients that are users",
    "streaming.oauth_issuer": "with oauth_audience",
    "streaming.oauth_audience": "with oauth_issuer",
    "streaming.oauth_user_claim": "with oauth_issuer",
    "streaming.oauth_jwks_url": "with oauth_issuer",
    "streaming.oauth_ca": "with oauth_issuer",
    "streaming.oauth_audience_claim": "with oauth_issuer",
    "streaming.oauth_groups_claim": "with oauth_issuer",
    "streaming.oauth_jwks_token_file": "with oauth_issuer",
    "streaming.oauth_proxy": "with oauth_issuer",
    "streaming.oauth_issuers": "tested below",
    "streaming.kafka_client_certificates": "with tls_ca",
    "streaming.http_tls": "with tls_cert",
    "streaming.max_cost_per_month": "of a bucket",
    "streaming.address": "of commands that ask a service",
    "streaming.advertise": "refused",
    "streaming.node": "of members of a cluster",
}


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[ProcessSettings]:
    """The settings of the processes that would run."""
    found: list[ProcessSettings] = []

    def run_server(make: functools.partial[Any], _say_ready: object) -> None:
        found.append(make.args[0])

    monkeypatch.setattr(serving, "run_server", run_server)
    return found


def test_the_table_has_every_setting() -> None:
    names = {name for name in SETTINGS if not name.startswith(("log.", "logstore."))}
    assert names == set(GIVEN) | set(ELSEWHERE)


@pytest.mark.parametrize("name", GIVEN)
def test_a_variable_counts(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, started: list[ProcessSettings], name: str
) -> None:
    monkeypatch.setenv("WOODPECKER_STORE", cli.store)
    assert CliRunner().invoke(app, ["up"]).exit_code == 0
    monkeypatch.setenv(SETTINGS[name].variable, GIVEN[name])
    assert CliRunner().invoke(app, ["up"]).exit_code == 0
    assert started[0] != started[1]


def test_a_file_counts_and_flags_win(cli: Cli, started: list[ProcessSettings]) -> None:
    Path("woodpecker.toml").write_text(
        '[streaming]\ntail_bytes = 2_000_000\nlisten = "[::1]:7301"\n', encoding="utf-16"
    )
    cli.ok("up")
    cli.ok("up", "--port", "0", "--host", "127.0.0.1")
    cli.ok("up", "--port", "5")
    assert started[0].chosen == {"tail_bytes": 2_000_000}
    assert [each.listen for each in started] == ["[::1]:7301", "127.0.0.1:0", "[::1]:5"]


def test_the_issuer_reaches_every_kind_of_server(cli: Cli, started: list[ProcessSettings]) -> None:
    Path("woodpecker.toml").write_text('[streaming]\noauth_audience = ["a", "b"]\n')
    flags = ("--oauth-issuer", "https://127.0.0.1:1/x", "--oauth-user-claim", "azp")
    cli.ok("up", *flags)
    cli.ok("node", "serve", "--node", "n", *flags)
    cli.ok("coordinator", "serve", *flags)
    worker = decode_settings(encode_settings(worker_settings(started[0], 2)))
    wanted = IssuerSettings(name=flags[1], audiences=("a", "b"), user_claim="azp")
    assert [one.oauth for one in (*started, worker)] == [(wanted,)] * 4
    assert "oauth_audience needs oauth_issuer" in cli.fails(3, "up")


def test_named_issuers_come_from_tables_or_json(
    cli: Cli, started: list[ProcessSettings], monkeypatch: pytest.MonkeyPatch
) -> None:
    file = Path("settings/woodpecker.toml").resolve()
    file.parent.mkdir()
    file.with_name("token").write_text("secret\n")
    file.write_text(
        '[streaming.oauth_issuers.pods]\nissuer = "https://127.0.0.1:1"\naudience = ["a", "b"]\n'
        'jwks_token_file = "token"\nproxy = "http://ann:hid@den@127.0.0.1:2"\n'
    )
    monkeypatch.setenv("WOODPECKER_CONFIG", str(file))
    cli.ok("up")
    (pods,) = decode_settings(encode_settings(worker_settings(started[0], 2))).oauth
    assert (pods.label, pods.audiences) == ("pods", ("a", "b"))
    assert pods.jwks_token_file == str(file.with_name("token"))
    cli.ok("up", "--oauth-issuers", '{"ci": {"issuer": "https://127.0.0.1:3", "audience": "a"}}')
    assert [one.label for one in started[1].oauth] == ["ci"]
    monkeypatch.setenv("WOODPECKER_STREAMING_OAUTH_PROXY", "ann:hid@den@127.0.0.1:2")
    shown = cli.ok("--output", "json", "config", "explain")
    assert (shown.count(b"127.0.0.1:2"), shown.count(b"den@")) == (2, 0)


def test_what_contradicts_itself_is_refused(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WOODPECKER_READ_ONLY", "true")
    assert "WOODPECKER_READ_ONLY" in cli.fails(3, "up")
    monkeypatch.setenv("WOODPECKER_READ_ONLY", "false")
    monkeypatch.setenv("WOODPECKER_STREAMING_BEAT_MS", "4000")
    monkeypatch.setenv("WOODPECKER_STREAMING_SESSION_TTL_MS", "5000")
    assert "above a third" in cli.fails(3, "up")


@pytest.mark.parametrize(
    "command",
    [
        "up",
        "up --advertise 127.0.0.1",
        "node serve --node n",
        "coordinator serve",
        "logstore serve --node n --dir d",
    ],
)
def test_http_tls_needs_a_certificate_and_is_not_implied_by_one(cli, started, command):
    words = (*command.split(), "--http", "127.0.0.1:0", "--tls-ca", __file__)
    assert "--http-tls is on, but" in cli.fails(3, *words, "--http-tls", "on")
    words += ("--tls-cert", __file__, "--tls-key", __file__)
    cli.ok(*words)
    cli.ok(*words, "--http-tls", "on")
    assert [getattr(one, "serving", one).http_tls for one in started] == [False, True]


def test_a_limit_on_the_cost_is_refused_where_it_cannot_apply(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, started: list[ProcessSettings]
) -> None:
    up = ("up", "--max-cost-per-month", "200")
    assert "not a bucket" in cli.fails(3, *up)
    up += ("--store", "s3://bucket/wal?endpoint=http://127.0.0.1:1")
    assert "--buffer" in cli.fails(3, *up, "--buffer", "file:///tmp/buffer")
    assert "linger_ms" in cli.fails(3, *up, "--linger-ms", "2001")
    cli.ok(*up, "--linger-ms", "300")
    cli.ok(*up, "--advertise", "127.0.0.1")
    assert started[0].chosen == {"max_cost_per_month": 200, "linger_ms": 300}
    assert started[1].serving.stream.max_cost_per_month == 200
    monkeypatch.setenv("WOODPECKER_STREAMING_MODE", "quorum")
    assert "streaming.mode" in cli.fails(3, *up)


def test_what_was_not_chosen_suits_the_store_and_what_was() -> None:
    assert alone_with({}, BUCKET_SETTINGS) == BUCKET_SETTINGS
    assert alone_with({"session_ttl_ms": 9_000}, BUCKET_SETTINGS).beat_ms == 3_000
    assert alone_with({"beat_ms": 20_000}, BUCKET_SETTINGS).session_ttl_ms == 60_000
    assert alone_with({"tail_bytes": 7}, DEFAULTS).tail_bytes == 7


def test_explain_warns_of_a_switch_that_a_server_refuses(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WOODPECKER_STREAMING_PUT_BUDGET", "maybe")
    done = cli("config", "explain")
    assert done.exit_code == 0 and "maybe" in done.stdout
    assert "put_budget='maybe': must be on or off" in done.stderr
