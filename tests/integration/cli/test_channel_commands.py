"""Everyday care of channels from a shell, against a service that runs."""

import asyncio
import json
import re
import subprocess
import sys
import time

import pytest
from tests.integration.streaming_kit import up
from tests.processes import spawn
from tests.unit.cli.kit import Cli

from woodpecker.cli.common import confirming

MAIN = [sys.executable, "-c", "from woodpecker.cli.main import main; main()"]


@pytest.fixture(scope="module")
def cli(tmp_path_factory):
    directory = tmp_path_factory.mktemp("channels")
    service = up(directory)
    try:
        asyncio.run(service.start())
        yield Cli(str(directory / "store"))
    finally:
        service.cleanup()


@pytest.fixture
def channel(cli, request, tmp_path):
    """A channel with ten messages."""
    name = re.sub(r"\W", "-", request.node.name)
    cli.ok("channel", "create", name)
    file = tmp_path / "messages"
    file.write_text("".join(f"{number}\n" for number in range(10)))
    cli.ok("produce", name, str(file))
    return name


def test_subscriptions_with_their_lag(cli, channel) -> None:
    assert cli.json("subscription", "list", channel) == []
    assert cli.ok("subscribe", channel, "audit", "--max", "3") == b"0\n1\n2\n"
    [found] = cli.json("subscription", "list", channel)
    lag = found["lag"]
    assert (found["cursor"], lag["messages"], lag["bytes"], lag["is_exact"]) == (
        "audit",
        7,
        7,
        True,
    )
    assert 0 < lag["seconds"] < 600
    assert re.search(
        rb"audit +0 +\d+\.\d +7 +7 B +[\d.]+ s", cli.ok("subscription", "list", channel)
    )
    assert b"messages: 7, 7 B, " in cli.ok("subscription", "describe", channel, "audit")

    assert cli.json("subscription", "reset", channel, "audit", "earliest")["cursor"] == "audit"
    assert cli.ok("subscribe", channel, "audit", "--max", "1") == b"0\n"
    assert b"continues from seq" in cli.ok("subscription", "reset", channel, "audit", "-1h")
    assert cli.json("subscription", "describe", channel, "audit")["lag"]["messages"] == 10
    assert "POSITION 'soon'" in cli.fails(3, "subscription", "reset", channel, "audit", "soon")

    assert cli.json("subscription", "delete", channel, "audit") == {
        "cursor": "audit",
        "deleted": True,
    }
    assert "subscription list" in cli.fails(4, "subscription", "describe", channel, "audit")
    assert "subscription list" in cli.fails(4, "subscription", "delete", channel, "audit")


def test_the_filter_of_a_subscription_is_shown(cli, channel, tmp_path) -> None:
    file = tmp_path / "odd"
    file.write_text('{"payload": "11", "type": "odd", "key": "k", "properties": {"a": "b"}}')
    cli.ok("produce", channel, str(file), "--format", "jsonl")
    wanted = ("--type", "odd", "--key", "k", "--property", "a=b")
    assert cli.ok("subscribe", channel, "odd", *wanted, "--max", "1", "--ack", "none") == b"11\n"
    shown = cli.ok("subscription", "describe", channel, "odd").decode()
    assert re.findall(r"type odd|key k|property a=b|messages: 1", shown) == [
        "messages: 1", "type odd", "key k", "property a=b",
    ]  # fmt: skip


def test_messages_are_given_as_texts(cli, channel) -> None:
    cli.ok("produce", channel, "--message", "paid", "-m", "two\nlines", "--key", "7")
    found = cli.ok("consume", channel, "--key", "7", "--format", "raw")
    assert found == b"paidtwo\nlines"
    assert cli.ok("subscribe", channel, "audit", "--key", "7", "--limit", "1") == b"paid\n"


def test_a_pipe_gets_acknowledged_messages_only_on_request(cli, channel) -> None:
    def piped(*flags):
        words = [*MAIN, "--store", cli.store, "subscribe", channel, "work", "--shared", *flags]
        return spawn(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    refused = piped()
    printed, error = refused.communicate(timeout=60)
    assert (refused.returncode, printed) == (3, b"") and b"--max N" in error
    assert cli.json("subscription", "list", channel) == []

    assert piped("--max", "1").communicate(timeout=60)[0] == b"0\n"
    following = piped("--ack", "auto")
    assert following.stdout.readline() == b"1\n"
    following.terminate()
    following.communicate(timeout=60)


def test_messages_are_printed_by_a_template(cli, channel) -> None:
    cli.ok("produce", channel, "-m", "paid", "--key", "7", "--type", "event")
    found = cli.ok("consume", channel, "--key", "7", "--template", "%k %y %v")
    assert found == b"7 event paid\n"
    found = cli.ok("subscribe", channel, "audit", "--limit", "1", "--template", "%t|%o|%k|%v")
    assert re.fullmatch(rb"20[-\d]+T[\d:.]+Z\|\d+\|\|0\n", found)


def test_a_count_that_runs_out_of_time_is_shown_as_a_lower_bound(cli, channel) -> None:
    cli.ok("subscribe", channel, "audit", "--max", "9")
    shown = cli.ok("subscription", "describe", channel, "audit", "--count-for-s", "0")
    assert b"messages: at least 1, at least 1 B" in shown


def test_channels_are_listed_with_their_sizes(cli, channel) -> None:
    [found] = cli.json("channel", "list", "--prefix", channel, "--sizes")
    assert (found["messages"], found["messages_s"]) == (10, 10 / 60)
    shown = cli.ok("channel", "list", "--prefix", channel, "--sizes")
    assert re.search(rb"10 +0\.2 +%d B\n" % found["stored_bytes"], shown)
    assert found["stored_bytes"] == cli.json("channel", "describe", channel)["stored_bytes"] >= 10


def test_channels_are_deleted_by_their_prefix_after_a_question(cli) -> None:
    cli.ok("channel", "create", "tenant.1", "tenant.2", "tenants")
    cli.ok("channel", "create", "tenant.3", "--protected")
    delete = ("channel", "delete", "--prefix")
    assert "--yes to delete 3 channels (tenant.1, tenant.2," in cli.fails(3, *delete, "tenant.")
    assert "empty prefix" in cli.fails(3, *delete, "", "--yes")
    assert "no pattern" in cli.fails(3, "channel", "list", "--prefix", "tenant.*")
    assert "excludes NAME" in cli.fails(3, *delete, "tenant.", "tenants", "--yes")
    assert "but not tenant.3" in cli.fails(3, *delete, "tenant.", "--yes")
    cli.ok("channel", "alter", "tenant.3", "--no-protected")
    assert cli.json(*delete, "tenant.", "--yes")["deleted"] == ["tenant.3"]
    assert "no channel starts with" in cli.fails(4, *delete, "tenant.", "--yes")
    assert cli.json(*delete, "tenant.", "--missing-ok")["deleted"] == []
    cli.ok("channel", "describe", "tenants")


def test_a_deletion_by_prefix_names_the_holders(cli, channel, monkeypatch) -> None:
    cli.ok("channel", "create", f"{channel}-free")
    cli.ok("subscribe", channel, "mail", "--max", "3")
    asked = []
    monkeypatch.setattr(confirming, "can_ask", lambda: True)
    monkeypatch.setattr("typer.confirm", lambda text, **_: asked.append(text))
    assert len(cli.json("channel", "delete", "--prefix", channel)["deleted"]) == 2
    assert asked[0].endswith(f"still needed by subscription mail of {channel}?")


@pytest.mark.parametrize("change", ["--compact", "--expire-after-s=1s"])
def test_a_change_for_an_earlier_channel_asks_nothing_about_its_successor(cli, change, tmp_path):
    name = f"successor{change[:9]}"
    cli.ok("channel", "create", name)
    (tmp_path / "one").write_text("a\n")
    cli.ok("produce", name, str(tmp_path / "one"))
    time.sleep(1)  # the channel must really be this old
    assert "--yes to remove" in cli.fails(3, "channel", "alter", name, change)
    assert "created again" in cli.fails(4, "channel", "alter", name, change, "--if-number=999999")


def test_a_compacted_channel_is_shown_without_ambiguity(cli, channel) -> None:
    name = f"{channel}-state"
    assert "contradict" in cli.fails(3, "channel", "create", name, "--compact", "--no-compact")
    cli.ok("channel", "create", name, "--compact", "--retention-bytes", "1GB")
    cli.ok("produce", name, "--key", "7", "-m", "")
    cli.ok("produce", name, "--delete", "-m", "7")
    found = map(json.loads, cli.ok("consume", name, "--format", "jsonl").splitlines())
    assert [one.get("properties") for one in found] == [None, [["kafka.tombstone", ""]]]
    cli.ok("channel", "alter", name, "--attribute", "kafka.retention.bytes=0", "--yes")
    shown = cli.ok("channel", "describe", name).decode()
    assert re.search(r"retention_age_s +no limit\nretention_bytes +keep nothing", shown)
    assert "max_lag_ms no limit" in shown
    assert "kafka-active" not in shown


def test_a_channel_is_trimmed_and_its_neighbours_keep_theirs(cli, channel) -> None:
    cli.ok("channel", "create", f"{channel}-next")
    cli.ok("produce", f"{channel}-next", "-m", "kept")
    assert cli.ok("subscribe", channel, "done", "--max", "10").count(b"\n") == 10
    assert cli.ok("subscribe", channel, "late", "--max", "3") == b"0\n1\n2\n"
    places = [json.loads(line) for line in cli.ok("consume", channel, "--format", "jsonl").split()]

    before = ("--before", str(places[7]["seq"]))
    preview = cli.ok("channel", "trim", channel, *before, "--force", "--dry-run").decode()
    assert "would remove 7 messages, 7 B\n" in preview
    assert f"woodpecker subscription reset {channel} late earliest" in preview
    held = cli.json("channel", "trim", channel, *before, "--dry-run")
    assert (held["held_by"], held["messages"], held["behind"]) == ("late", 3, [])
    assert cli.ok("consume", channel).count(b"\n") == 10

    assert "add --yes" in cli.fails(3, "channel", "trim", channel, *before)
    found = cli.json("channel", "trim", channel, *before, "--force", "--yes")
    assert (found["messages"], found["bytes"], found["behind"]) == (7, 7, ["late"])
    assert cli.ok("consume", channel) == b"7\n8\n9\n"
    assert cli.ok("consume", f"{channel}-next") == b"kept\n"
    assert cli.json("channel", "trim", channel, "--before", "0", "--yes")["messages"] == 0
    assert cli.json("channel", "trim", channel, "--before", "1h", "--yes")["messages"] == 0
    assert "beyond the tail" in cli.fails(
        12, "channel", "trim", channel, "--before", "999999", "--yes"
    )

    assert "trimmed" in cli.fails(12, "subscribe", channel, "late", "--max", "1")
    cli.ok("subscription", "reset", channel, "late", "earliest")
    assert cli.ok("subscribe", channel, "late", "--max", "1") == b"7\n"


def test_who_has_read_all_goes_on_after_a_trim_of_everything(cli, channel) -> None:
    assert cli.ok("subscribe", channel, "mailer", "--max", "10").count(b"\n") == 10
    assert cli.json("channel", "trim", channel, "--before", "latest", "--yes")["behind"] == []
    assert cli.ok("consume", channel) == b""
    cli.ok("produce", channel, "-m", "new")
    assert cli.ok("subscribe", channel, "mailer", "--max", "1") == b"new\n"


def test_the_first_partition_has_a_name_like_the_others(cli) -> None:
    cli.ok("channel", "create", "named", "--partitions", "2")
    parts = cli.json("channel", "describe", "named")["parts"]
    for number, name in enumerate(("named:0", "named:1")):
        assert cli.json("channel", "describe", name)["parts"] == [parts[number]]
        assert list(cli.json("broadcast", f"to-{number}", "--to", name)["positions"]) == [name]
        assert "is a partition" in cli.fails(3, "cluster", "retention", "--apply-to", name)


def test_a_barrier_is_sent_and_shown(cli) -> None:
    cli.ok("channel", "create", "shards", "--partitions", "2")
    sent = cli.json("broadcast", "send", "--to", "shards", "--barrier", "--property", "by=a=b")
    shown = json.loads(cli.ok("consume", "shards:1", "--format", "jsonl"))
    origin = {"id": sent["id"], "key": None, "is_barrier": True, "partitions": [0, 1]}
    assert (shown["broadcast"], shown["properties"]) == (origin, [["by", "a=b"]])
    assert "NAME=VALUE" in cli.fails(3, "broadcast", "k", "--to", "shards", "--property", "by")
    assert "a key too" in cli.fails(3, "broadcast", "send", "--to", "shards", "--remember-s", "5")


def test_each_partition_is_trimmed_by_time(cli) -> None:
    cli.ok("channel", "create", "parted", "--partitions", "3")
    for number in range(6):
        cli.ok("produce", "parted", "-m", "old", "--key", str(number))
    assert "parted:0" in cli.fails(3, "channel", "trim", "parted", "--before", "5", "--yes")
    assert cli.json("channel", "trim", "parted", "--before", "latest", "--yes")["messages"] == 6
    assert cli.ok("consume", "parted") == b""


def test_a_channel_follows_the_default_retention_on_request(cli, channel) -> None:
    def age_s():
        return cli.json("channel", "describe", channel)["retention_age_s"]

    assert cli("cluster", "retention", "--age-s", "1s", "--apply-to", "misspelt").exit_code
    assert b"forever" in cli.ok("cluster", "retention")
    assert b"604,800 s" in cli.ok("cluster", "retention", "--age-s", "7d")
    assert age_s() is None
    assert cli.json("cluster", "retention", "--apply-to", channel)["topics"] == 1
    assert age_s() == 604_800
    while cli.json("cluster", "retention", "--age-s", "0")["pending"]:
        pass
    assert age_s() is None


@pytest.mark.parametrize("trimmed", [0, 1])
def test_a_subscription_that_a_trim_has_passed_in_one_partition(cli, trimmed) -> None:
    name = f"passed-{trimmed}"
    cli.ok("channel", "create", name, "--partitions", "2")
    for number in range(2):
        cli.ok("produce", f"{name}:{number}", "-m", "read")
    cli.ok("subscribe", name, "slow", "--max", "2")
    cli.ok("produce", f"{name}:{trimmed}", "-m", "removed")
    preview = cli.ok("channel", "trim", name, "--before", "latest", "--force", "--dry-run").decode()
    assert preview.splitlines()[0].endswith("in partition 0 of 2")
    assert "a second time" in preview
    cli.ok("channel", "trim", f"{name}:{trimmed}", "--before", "latest", "--force", "--yes")
    cli.ok("produce", f"{name}:{trimmed}", "-m", "kept")

    found = cli.json("subscription", "describe", name, "slow")
    assert found["lag"] is None
    assert [one["partition"] for one in found["partitions"] if not one["lag"]] == [trimmed]
    shown = cli.ok("subscription", "describe", name, "slow").decode()
    assert re.search(f"partition {trimmed}: .* trimmed", shown)

    # Both pieces of advice work, and neither repeats the other partition's message.
    error = cli.fails(12, "subscribe", name, "slow", "--max", "1")
    partition, seq = re.search(r"in '(\S+)', continue at seq (\d+)", error).groups()
    assert cli.ok("consume", partition, "--from", seq) == b"kept\n"
    cli.ok("subscription", "reset", partition, "slow", "earliest")
    assert cli.json("subscription", "describe", name, "slow")["lag"]["messages"] == 1


def test_a_forced_trim_advises_a_reset_of_a_queue_but_not_of_a_redrive(cli, tmp_path) -> None:
    cli.ok("channel", "create", "jobs", "--partitions", "2")
    cli.ok("channel", "create", "dead")
    work = ("subscribe", "jobs", "q", "--shared", "--dead-letters", "dead", "--max", "1")

    def add_dead_letter(payload, offset="0"):
        named = {"channel": "jobs", "subscription": "q", "partition": "0", "offset": offset}
        origin = [[f"woodpecker.dead.{name}", value] for name, value in named.items()]
        file = tmp_path / "letter"
        file.write_text(json.dumps({"payload": payload, "properties": origin}))
        cli.ok("produce", "dead", str(file), "--format", "jsonl")

    cli.ok("produce", "jobs", "-m", "finished")
    cli.ok(*work)
    cli.ok("subscription", "redrive", "jobs", "q")
    cli.ok("produce", "jobs", "-m", "removed")
    add_dead_letter("removed")

    for name, cursor in (("jobs", "q"), ("dead", "redrive@q@jobs")):
        trim = ("channel", "trim", name, "--before", "latest", "--force")
        assert cli.json(*trim[:-1], "--yes")["held_by"] == cursor
        assert cli.json(*trim, "--dry-run")["behind"] == [cursor]
        for shown in (cli.ok(*trim, "--dry-run").decode(), cli.ok(*trim, "--yes").decode()):
            assert f" {cursor} had not " in shown
            assert ("reset" in shown, "skips them" in shown) == (name == "jobs", name == "dead")

    stopped = re.search(r"woodpecker (subscription reset .*)`", cli.fails(12, *work))
    cli.ok(*stopped[1].split())

    add_dead_letter("beyond the end", offset="9")
    done = cli("subscription", "redrive", "jobs", "q")
    assert done.exit_code == 12 and "1 dead letter could not go back" in done.stderr
    add_dead_letter("beyond the end", offset="9")
    cli.ok("subscription", "redrive", "jobs", "q", "--accept-missing")
    assert cli.json("subscription", "redrive", "jobs", "q")["skipped"] == 0


def test_no_change_makes_messages_expire_unasked(cli, channel) -> None:
    cli.ok("cluster", "retention", "--age-s", "1d", "--apply-to", channel)
    # The shortest age is one second.
    time.sleep(1.1)
    for line, lost in (
        (f"channel alter {channel} --retention-age-s 1s", f"10 messages of channel {channel}"),
        ("cluster retention --age-s 1s", f"10 messages of channel {channel}"),
        (f"channel alter {channel} --retention-bytes 1", "the oldest"),
        (f"channel alter {channel} --compact", "the replaced and deleted values among 10 messages"),
    ):
        assert lost in cli.fails(3, *line.split()).partition("--yes to remove")[2]
    assert cli.json("channel", "describe", channel)["retention_age_s"] == 86_400
    cli.ok("channel", "alter", channel, "--retention-age-s", "2h", "--retention-bytes", "1GB")
    cli.ok("cluster", "retention", "--age-s", "1s", "--yes")
    assert "10 messages" in cli.fails(3, "cluster", "retention", "--apply-to", channel)
    cli.ok("cluster", "retention", "--age-s", "0")
    altered = cli.json("channel", "alter", channel, "--retention-age-s", "1s", "--yes")
    assert altered["retention_age_s"] == 1


def test_the_newest_messages_and_the_channels_that_were_written_last(
    cli, channel, tmp_path
) -> None:
    assert cli.ok("consume", channel, "--last", "3") == b"7\n8\n9\n"
    assert cli.ok("consume", channel, "--last", "3", "--key", "missing") == b""
    for option in (["--follow"], ["--from", "latest"], ["--limit", "1"], ["--format", "arrow"]):
        assert "--last does not work with" in cli("consume", channel, "--last", "3", *option).stderr
    cli.ok("channel", "create", f"{channel}.a", f"{channel}.b")
    cli.ok("produce", f"{channel}.b", str(tmp_path / "messages"))
    listing = "channel", "list", "--prefix", channel
    newest, older, empty = cli.json(*listing, "--order", "last-message")
    assert (newest["name"], older["name"], empty["last_message_ms"]) == (f"{channel}.b", channel, 0)
    assert cli.json(*listing) == [older, empty, newest]
    assert cli.json(*listing, "--order", "last-message", "--limit", "1") == [newest]
    assert re.search(
        rb"last message\n\S+\n.* \d{4}-\S+Z\n.* never\n$", cli.ok(*listing, "--limit", "2")
    )
    assert re.search(rb"last.message:? +\d{4}-\S+Z", cli.ok("channel", "describe", channel))


def test_a_channel_does_not_expire_unasked(cli) -> None:
    alter = ("channel", "alter", "idle-chat")
    cli.ok("channel", "create", "idle-chat", "--expire-after-s", "30d", "--protected")
    assert cli.json("channel", "describe", "idle-chat")["expire_after_s"] == 30 * 86_400
    cli.ok(*alter, "--expire-after-s", "1s")
    time.sleep(1)  # the channel must really be this old
    asked = "--yes to remove the whole channel idle-chat"
    assert asked in cli.fails(3, *alter, "--no-protected")
    cli.ok(*alter, "--expire-after-s", "0", "--no-protected")
    assert asked in cli.fails(3, *alter, "--expire-after-s", "1s")
    assert cli.json("channel", "describe", "idle-chat")["expire_after_s"] is None


def test_a_deletion_takes_a_bookmark(cli, channel, tmp_path) -> None:
    delete = ("channel", "delete", channel, "--yes", "--unchanged-since")
    old = cli.json("channel", "bookmark", channel)["bookmark"]
    cli.ok("produce", channel, str(tmp_path / "messages"))
    assert "written to after unchanged_since" in cli.fails(6, *delete, old)
    cli.ok(*delete, cli.json("channel", "bookmark", channel)["bookmark"])
    assert channel not in [one["name"] for one in cli.json("channel", "list")]
