"""Every option is applied, refused by name, or named in a warning. See also test_cli_channel_options.py."""

import json
import re
import shlex
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from woodpecker.cli.common import commands
from woodpecker.cli.main import app

UNUSED = [
    ("--store s plan --rate 1MB/s", "--store"),
    ("docs --metadata etcd://h:1/x", "--metadata"),
    ("dev cluster --dir d --store s", "--store"),
    ("dev kafka --store s", "--store"),
    ("dev kafka --output json true", "--output"),
    ("logstore serve --buffer b", "--buffer"),
    ("-o json read x", "--output"),
    ("consume x --output=JSON", "--output"),
    ("subscribe x c --template %v --format hex", "--format"),
    ("read x --follow --to tail", "--follow"),
    ("append x --entry-bytes 10", "--entry-bytes"),
    ("up --journal-port 7101", "--journal-port"),
    ("up --console write", "--console"),
    ("up --http-tls on", "--http-tls"),
    ("logstore serve --http-tls on", "--http-tls"),
    ("coordinator serve --client-certificates on", "--client-certificates"),
    ("up --kafka off --kafka-auto-create off", "--kafka-auto-create"),
    ("node serve --kafka-auto-create off", "--kafka-auto-create"),
    ("up --json -o table", "--output"),
    ("docs cli -o json", "--output"),
    ("bench append -o json", "--output"),
    ("bench append --server localbucket --store s", "--store"),
    ("bench kafka --nodes 3", "--nodes"),
    ("consume x --type a --type=b", "--type"),
]
USED = [
    "--store s consume x",
    "-o json read x --format jsonl",
    "read x --follow --to 5",
    "append x --format raw --entry-bytes 10",
    "up --advertise h --dir d --journal-port 7101",
    "up --http 127.0.0.1:0 --console write --kafka-auto-create off",
    "up --client-certificates on --tls-ca ca.pem",
    "node serve --kafka h:1 --kafka-auto-create off",
    "logstore serve --http h:1 --http-tls on",
    "docs -o json",
    "consume x --type a --type a --property a=1 --property b=2",
    "produce x -m --type --type t -m --type",
]


@pytest.fixture
def warnings(monkeypatch):
    """What a command line warns of. The command itself, which may be a server, is not run."""
    warn_of_unused = commands.warn_of_unused

    def stop_afterwards(ctx):
        warn_of_unused(ctx)
        raise typer.Exit(99)

    def of(line, **env):
        done = CliRunner().invoke(app, shlex.split(line), env=env)
        assert done.exit_code == 99, (done.stderr, done.exception)
        return [line.split()[1] for line in done.stderr.splitlines()]

    monkeypatch.setattr(commands, "warn_of_unused", stop_afterwards)
    return of


@pytest.mark.parametrize(("line", "option"), UNUSED)
def test_an_option_without_effect_is_named(warnings, line, option):
    assert warnings(line) == [option]


@pytest.mark.parametrize("line", USED)
def test_an_option_with_effect_is_not(warnings, line):
    assert warnings(line) == []


def test_settings_from_the_environment_decide_too(warnings):
    assert warnings("up --console write", WOODPECKER_STREAMING_HTTP="127.0.0.1:0") == []


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("quota set q* --rate 0.5", "--rate '0.5'"),
        ("quota set q* --kept 999999999999TB", "--kept"),
        ("log create x --retention-bytes 1,5GB", "or a size such as 500kB"),
        ("bench stream --rate nan", "--rate nan"),
        ("consume x --type \udce4", "--type b'\\xe4' is not UTF-8"),
        ("subscribe x \udce4", "SUBSCRIPTION b'\\xe4' is not UTF-8"),
        ("broadcast \udce4 --to a", "KEY b'\\xe4' is not UTF-8"),
        ("log create x --attribute a=\udce4", "--attribute"),
        ("user add ann --certificate \udce4", "--certificate"),
    ],
)
def test_what_cannot_be_applied_is_refused_by_name(cli, line, said):
    assert said in cli.fails(3, *shlex.split(line))


@pytest.mark.parametrize(
    "line",
    ["channel create x", "channel delete x", "broadcast k --to x", "broadcast resume k",
     "assignment move p", "assignment freeze n", "assignment policy", "assignment add 1",
     "cluster rebalance"],
)  # fmt: skip
def test_read_only_holds_for_the_service_too(cli, monkeypatch, line):
    monkeypatch.setenv("WOODPECKER_READ_ONLY", "true")
    assert "read_only is set" in cli.fails(3, *line.split())


def test_the_format_applies_to_entries_on_the_command_line(cli):
    cli.ok("log", "create", "x")
    cli.ok("append", "x", "--format", "jsonl", "-e", '{"payload": "a", "headers": {"h": "1"}}')
    cli.ok("append", "x", "--format", "raw", "--entry-bytes", "2B", "-e", "bcd", "-e", "")
    assert "line 2" in cli.fails(3, "append", "x", "--format", "jsonl", "-e", "[]", "-e", "no")
    found = [json.loads(line) for line in cli.ok("read", "x", "--format", "jsonl").splitlines()]
    assert [one["payload"] for one in found] == ["a", "bc", "d", ""]
    assert found[0]["headers"] == [["h", "1"]]


def test_options_that_end_in_a_unit_take_sizes_and_durations(cli):
    def plan(*options):
        return CliRunner().invoke(app, ["-o", "json", "plan", "--rate", "1MB/s", *options]).stdout

    assert plan("--linger-ms", "1s", "--put-ms", "0.05s") == plan(
        "--linger-ms", "1000", "--put-ms", "50"
    )
    assert "within 1 .. 67108864" in cli.fails(2, "append", "x", "--entry-bytes", "1GiB")


def test_what_exist_ok_leaves_as_it_is_is_named(cli):
    options = ("--retention-age-s", "7d", "--attribute", "a=1")
    for _ in range(2):
        cli.ok("log", "create", "x", "--exist-ok", *options)
    said = cli("log", "create", "x", "--exist-ok", *options, "--linger-ms", "9").stderr
    assert (
        said == "woodpecker: --linger-ms has no effect: log x already exists and is not changed\n"
    )
    assert (
        "--attribute has no" in cli("log", "create", "x", "--exist-ok", "--attribute", "a=2").stderr
    )


@pytest.mark.parametrize("command", [("create", "y"), ("alter", "x")])
def test_an_option_of_another_mode_is_named(cli, command):
    cli.ok("log", "create", "x")
    assert (
        "--replicas is stored, but has no effect" in cli("log", *command, "--replicas", "5").stderr
    )


@pytest.mark.parametrize(
    ("end", "said"),
    [("20261220", "beyond the end, which is 1"), ("2999-01-01T00:00Z", "in the future")],
)
def test_an_end_that_does_not_exist_yet_is_explained(cli, end, said):
    cli.ok("log", "create", "x")
    cli.ok("append", "x", "-e", "a")
    done = cli("read", "x", "--to", end)
    assert (done.exit_code, done.stdout, said in done.stderr) == (0, "a\n", True)
    assert cli.ok("read", "x", "--to", "1") == b"a\n"


@pytest.mark.parametrize(("later", "earlier"), [("1m", "1h"), ("2", "1")])
def test_a_reversed_range_is_explained(cli, later, earlier):
    cli.ok("log", "create", "x")
    cli.ok("append", "x", "-e", "a", "-e", "b", "-e", "c")
    done = cli("read", "x", "--from", later, "--to", earlier)
    assert (done.exit_code, done.stdout) == (0, "")
    assert f"--from {later} is later than --to {earlier}" in done.stderr
    cli.ok("read", "x", "--from", earlier, "--to", later)
    cli.ok("read", "x", "--from", later, "--to", later)


TIMES = [1_766_000_005_000_000, 1_766_000_001_000_000, 4_000_000_000_000_000, None]


def test_append_refuses_a_timestamp_that_it_cannot_keep(cli):
    lines = [json.dumps({"payload": "", "timestamp_us": at}) for at in TIMES[:2]]
    cli.ok("log", "create", "x")
    cli.ok("append", "x", "--format", "jsonl", "-e", lines[0])
    done = cli("append", "x", "--format", "jsonl", "-e", lines[1])
    assert done.exit_code != 0
    assert "`adjust`" in done.stderr
    assert len(cli.ok("read", "x", "--format", "jsonl").splitlines()) == 1


@pytest.mark.parametrize(
    ("policy", "changed", "said"),
    [("adjust", 2, "raised 1 .* lowered 1"), ("arrival", 3, "--timestamps arrival")],
)
def test_append_says_how_many_timestamps_it_changed(cli, policy, changed, said):
    Path("times").write_text(
        "".join(json.dumps({"payload": "", "timestamp_us": at}) + "\n" for at in TIMES)
    )
    cli.ok("log", "create", "x", "--timestamps", policy)
    command = ("append", "x", "times", "--format", "jsonl", "--producer", "p")
    done = cli("-o", "json", *command)
    assert re.search(f"changed {changed} timestamps: .*{said}", done.stderr)
    stored = cli.ok("read", "x", "--format", "jsonl").splitlines()
    pairs = zip(TIMES, (json.loads(line)["timestamp_us"] for line in stored), strict=True)
    assert sum(given not in (None, kept) for given, kept in pairs) == changed
    assert json.loads(done.stdout)["changed_timestamps"] == changed
    assert cli.json(*command)["changed_timestamps"] == 0, "a repeat writes nothing"
    old = json.dumps({"payload": "", "timestamp_us": TIMES[0]})
    assert "changed 1 timestamp:" in cli("append", "x", "--format", "jsonl", "-e", old).stderr


@pytest.mark.parametrize(
    ("encoding", "end", "said"),
    [("utf-8-sig", "\n", "byte-order mark"),
     ("utf-8", "\r\n", "carriage returns"), ("utf-8", "\r", "carriage returns")],
)  # fmt: skip
def test_lines_keep_what_an_editor_added_and_say_so(cli, encoding, end, said):
    Path("lines").write_text("a\nb\n", encoding=encoding, newline=end)
    cli.ok("log", "create", "x")
    assert said in cli("append", "x", "lines").stderr
    assert cli.ok("read", "x") == Path("lines").read_bytes()


def test_utf_16_is_not_cut_into_lines(cli):
    Path("lines").write_text("a\nb\n", encoding="utf-16")
    cli.ok("log", "create", "x")
    assert "iconv" in cli.fails(3, "append", "x", "lines")
    cli.ok("append", "x", "lines", "--format", "raw")
    assert cli.ok("read", "x", "--format", "raw") == Path("lines").read_bytes()


def test_a_new_cursor_is_announced(cli):
    cli.ok("log", "create", "x")
    assert "created cursor typo" in cli("cursor", "commit", "x", "typo", "0").stderr
    cli.ok("cursor", "commit", "x", "typo", "0")
    assert [cli.json("cursor", "commit", "x", "c", "0")["created"] for _ in range(2)] == [
        True,
        False,
    ]


def test_verify_says_that_it_was_sent_beyond_the_end(cli):
    cli.ok("log", "create", "x")
    assert (
        "--from 20261220 is a seq beyond" in cli("log", "verify", "x", "--from", "20261220").stderr
    )


def test_paths_that_are_not_utf_8(cli):
    cli.ok("log", "create", "x")
    assert cli.ok("export", "x", "\udce4").startswith(b"exported log x to \\udce4")
    assert "not UTF-8" in cli.fails(3, "log", "create", "x", "--store", "s\udce4")
    assert "not UTF-8" in cli.fails(3, "-o", "json", "config", "explain", "--store", "s\udce4")
    assert [path.name for path in Path().iterdir()] == ["\udce4"]
