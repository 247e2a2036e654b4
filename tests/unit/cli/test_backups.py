"""The commands for places, and what all commands do with a URL where a local path belongs."""

import asyncio
import io
import os
from pathlib import Path

import pytest
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.cli.common.progress import ProgressBar
from woodpecker.streaming.core.access.grants import Rules
from woodpecker.streaming.core.backup.logins import admitted_by
from woodpecker.tools import backup
from woodpecker.tools.backup import planning

URL = "s3://backups/wal?endpoint=http://127.0.0.1:1&access_key_id=id&secret_access_key=hush"


@pytest.fixture
def cli(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", "log")
    cli.ok("append", "log", "--entry", "one")
    return cli


@pytest.mark.deep
def test_the_life_of_a_place(cli, tmp_path):
    place, anybody = (tmp_path / "place").as_uri(), Cli(None)
    first = cli.json("backup", place)["backup"]["name"]
    cli.ok("append", "log", "--entry", "two")
    assert b"sent " in cli.ok("backup", place)
    listed = anybody.json("backups", "list", place)
    assert [(one["name"] == first, one["logs"]) for one in listed] == [(True, 1), (False, 1)]
    assert first.encode() in anybody.ok("backups", "list", place)
    assert cli.json("status")["last_backup_at_ms"] == listed[1]["started_at_ms"]
    assert b"last backup" in cli.ok("status")
    for flags, entries in ((("--name", first), b"one\n"), ((), b"one\ntwo\n")):
        new = Cli(str(tmp_path / f"new{len(flags)}"))
        new.ok("restore", place, *flags)
        assert new.ok("read", "log") == entries
        assert new.json("status")["last_backup_at_ms"] is None
    assert cli.json("backup", place, "--keep", "2")["pruned"]["removed"] == [first]
    assert anybody.json("backups", "delete", "--yes", place, listed[1]["name"])["objects"] > 0
    assert anybody.json("backups", "prune", place) == {
        "removed": [],
        "objects": 0,
        "bytes": 0,
        "damage": [],
    }
    assert anybody.json("backups", "verify", place)["damage"] == []
    lost = tmp_path / "place" / "data" / first / "00000000"
    lost.unlink()
    assert str(lost) in anybody.fails(14, "backups", "verify", place)
    last, (only,) = Cli(str(tmp_path / "last")), anybody.json("backups", "list", place)
    assert "no good backup" in last.fails(14, "restore", place)
    assert str(lost) in last.fails(14, "restore", place, "--name", only["name"])


def test_the_time_of_the_last_backup_follows_deletions(cli, tmp_path):
    place = (tmp_path / "place").as_uri()
    first, second, third = (cli.json("backup", place)["backup"] for _ in range(3))
    for one, left_ms in (
        (second, third["started_at_ms"]),
        (third, first["started_at_ms"]),
        (first, 0),
    ):
        assert b"may still count" not in cli.ok("backups", "delete", "--yes", place, one["name"])
        assert cli.json("status")["last_backup_at_ms"] == left_ms
    name = cli.json("backup", place)["backup"]["name"]
    assert b"may still count" in Cli(None).ok("backups", "delete", "--yes", place, name)


def test_the_loss_of_the_last_good_backup_is_a_finding(cli, tmp_path):
    place = (tmp_path / "place").as_uri()
    assert cli.json("status")["needs"] == []
    cli.ok("backups", "delete", "--yes", place, cli.json("backup", place)["backup"]["name"])
    assert [need["text"] for need in cli.json("status")["needs"]] == ["No good backup is left."]
    assert cli.ok("status").count(b"No good backup is left") == 1
    cli.ok("backup", place)
    assert cli.json("status")["needs"] == []


def test_a_read_only_backup_warns_that_it_is_not_recorded(cli, tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("WOODPECKER_READ_ONLY", "true")
    done = cli("backup", (tmp_path / "place").as_uri())
    assert done.exit_code == 0
    assert "access to the store is read-only" in done.stderr + caplog.text
    assert cli.json("status")["last_backup_at_ms"] is None


@pytest.mark.parametrize("is_restored", [True, False])
def test_a_backup_removes_only_backups_of_its_own_store(cli, tmp_path, is_restored):
    place, other = (tmp_path / "place").as_uri(), Cli(str(tmp_path / "other"))
    originals = [cli.json("backup", place, "--keep", "14")["backup"]["name"] for _ in range(2)]
    other.ok(*(("restore", place) if is_restored else ("log", "create", "log")))
    first, second = (other.json("backup", place, "--keep", "1") for _ in range(2))
    assert first["pruned"]["removed"] == []
    assert second["pruned"]["removed"] == [first["backup"]["name"]]
    assert Cli(None).json("backups", "verify", place)["backups"][:2] == originals
    prune = ("backups", "prune", place, "--keep", "1")
    assert "--all-stores" in Cli(None).fails(3, *prune, "--yes")
    assert other.json(*prune, "--yes")["removed"] == []
    assert Cli(None).json(*prune, "--yes", "--all-stores")["removed"] == originals[:1]


def test_no_backup_is_removed_unasked_or_for_another_store(cli, tmp_path):
    place, other = (tmp_path / "place").as_uri(), Cli(str(tmp_path / "other"))
    names = [cli.json("backup", place)["backup"]["name"] for _ in range(2)]
    other.ok("log", "create", "log")
    prune = ("backups", "prune", place, "--keep", "1")
    assert "--yes" in cli.fails(3, *prune)
    assert "--yes" in cli.fails(3, "backups", "delete", place, names[0])
    assert "--all-stores" in other.fails(3, *prune, "--yes")
    assert cli.json(*prune, "--yes")["removed"] == names[:1]


def test_damage_that_was_found_is_not_shared_again(cli, tmp_path):
    place = (tmp_path / "place").as_uri()
    first = cli.json("backup", place)["backup"]["name"]
    chunk = tmp_path / "place" / "data" / first / "00000000"
    chunk.write_bytes(bytes(chunk.stat().st_size))
    assert "back up again" in Cli(None).fails(14, "backups", "verify", place)
    assert cli("backup", place, "--keep", "1").exit_code == 0
    assert Cli(None).json("backups", "verify", place)["damage"] == []
    assert not [path for path in (tmp_path / "place" / "damaged").rglob("*") if path.is_file()]


def test_a_path_without_a_backup_leaves_no_store_behind(cli, tmp_path):
    Cli(str(tmp_path / "new")).fails(4, "restore", "nothing")
    assert not (tmp_path / "new").exists()


def test_a_backup_that_is_not_one_moment_fails_and_replaces_no_good_one(cli, tmp_path, monkeypatch):
    async def records(plan):
        plan.caveat = "it may be inexact"
        return await plain(plan)

    plain, place = planning.Plan.records, (tmp_path / "place").as_uri()
    cli.ok("backup", place)
    monkeypatch.setattr(planning.Plan, "records", records)
    for words in ((place, "--keep", "1"), ("single",)):
        done = cli("backup", *words)
        assert done.exit_code and "is incomplete" in done.stderr and "inexact" in done.stderr
    good, torn = Cli(None).json("backups", "list", place)
    assert (good["verdict"], torn["verdict"]) == ("good", "incomplete")
    assert Cli(None).ok("backups", "list", place).count(b"it may be inexact") == 1
    done = Cli("newest")("restore", place)
    assert done.exit_code == 0 and f"so {good['name']} is used instead" in done.stderr
    for number, words in enumerate(((place, "--name", torn["name"]), ("single",))):
        done = Cli(f"new{number}")("restore", *words)
        assert done.exit_code and "it may be inexact" in done.stderr
        assert Cli(f"new{number}")("restore", *words, "--accept-loss").exit_code == 0


def test_places_stores_and_single_backups_are_kept_apart(cli, tmp_path):
    place, single, store = (tmp_path / name for name in ("place", "single", "store"))
    cli.ok("backup", place.as_uri())
    cli.ok("backup", "single")
    (tmp_path / "link").symlink_to(store)
    for inside in (
        store,
        store / "backups",
        store / "objects" / "a" / "b",
        tmp_path / "link" / "a",
    ):
        assert "Woodpecker store" in cli.fails(3, "backup", inside.as_uri())
    assert "not empty" in cli.fails(3, "backup", single.as_uri())
    assert "not empty" in cli.fails(3, "backup", tmp_path.as_uri())
    assert "cannot hold backups" in cli.fails(3, "backup", "memory://")
    assert "not empty" in Cli(str(place)).fails(3, "log", "create", "log")
    assert "among the backups" in Cli(str(place / "new")).fails(3, "restore", place.as_uri())
    assert place.as_uri() in cli.fails(3, "backup", "place")
    assert place.as_uri() in Cli("other").fails(3, "restore", "place")
    assert "file://" in cli.fails(3, "backup", "other", "--keep", "2")
    assert "file://" in cli.fails(3, "restore", "single", "--name", "x")
    new = Cli("new")
    assert "plain path" in new.fails(4, "restore", single.as_uri())
    for command in ("list", "verify"):
        assert f"`woodpecker restore {single}`" in Cli(None).fails(4, "backups", command, "single")
    assert "no backups" in new.fails(4, "restore", store.as_uri())
    assert "no backups" in new.fails(4, "restore", (tmp_path / "typo").as_uri())
    assert "no finished backup 'x'" in new.fails(4, "restore", place.as_uri(), "--name", "x")
    assert not any((tmp_path / name).exists() for name in ("new", "typo", "place/new"))


@pytest.mark.deep
@pytest.mark.parametrize(
    "command",
    [
        "export log URL", "import copy URL", "append log URL", "produce channel URL",
        "up --advertise 127.0.0.1 --dir URL", "logstore serve --dir URL", "dev cluster --dir URL",
        "up --secret-file URL", "node serve --tls-ca URL", "log list --buffer URL",
        "mirror run --client-config URL", "bench append --json URL", "bench append --plot URL",
        "bench append --compare URL",
    ],
)  # fmt: skip
def test_no_command_takes_a_url_for_a_local_path(cli, tmp_path, command):
    error = cli.fails(3, *(URL if word == "URL" else word for word in command.split()))
    assert "local" in error
    assert "hush" not in error
    assert [path.name for path in tmp_path.iterdir() if ":" in path.name] == []


@pytest.mark.parametrize(
    "words", [("backup", "list", URL), ("backup", URL, "--kep", "2"), ("backups", URL)]
)
def test_a_usage_error_does_not_repeat_a_secret(cli, words):
    assert "hush" not in cli.fails(2, *words)


def test_no_function_takes_a_url_for_a_local_path(cli, tmp_path):
    async def try_all(url):
        async with wp.connect(cli.store) as store:
            log = await store.open_log("log")
            for call in (
                log.export(url),
                store.import_log("copy", url),
                backup.back_up(store, Path(url), print),
                backup.restore(store, Path(url), print),
            ):
                with pytest.raises(wp.InvalidRequest, match="not a URL"):
                    await call
        for options in ({"url": Path(url)}, {"url": "memory://", "secret_file": url}):
            with pytest.raises(wp.InvalidRequest, match="not a URL"):
                wp.connect(**options)

    for url in (URL, "file:///tmp/x"):
        asyncio.run(try_all(url))
    assert [path.name for path in tmp_path.iterdir() if ":" in path.name] == []


def test_a_backup_that_an_earlier_version_put_into_a_folder_named_s3_is_restored(cli, tmp_path):
    cli.ok("backup", str(tmp_path / "s3:" / "backups"))
    Cli("new").ok("restore", "./s3:/backups")
    assert Cli("new").ok("read", "log") == b"one\n"


def test_the_bar_shows_the_total_and_leaves_stdout_to_the_results(capsys, monkeypatch):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

    monkeypatch.setenv("TERM", "xterm")
    with ProgressBar(None, terminal := Terminal()) as progress:
        progress.expect(4_000_000)
        progress.advance(1_000_000)
        progress.print("log a")
    assert "1.0/4.0 MB" in terminal.getvalue()
    assert capsys.readouterr().out == "log a\n"


@pytest.mark.deep
def test_an_incomplete_backup_is_listed_with_what_it_lacks_and_ends_with_an_error(cli, tmp_path):
    place = (tmp_path / "place").as_uri()
    good = cli.json("backup", place)["backup"]
    cli.ok("log", "create", "debug")
    cli.ok("append", "debug", "--entry", "x" * 50_000)
    cli.ok("log", "gc")
    damaged = max(
        (one for one in (tmp_path / "store/objects").rglob("*") if one.is_file()),
        key=lambda one: one.stat().st_size,
    )
    damaged.write_bytes(damaged.read_bytes().replace(b"xxxx", b"yyyy", 1))
    assert "log 'debug' is missing" in cli.fails(14, "backup", place, "--keep", "1")
    listed = Cli(None).json("backups", "list", place)
    assert [one["verdict"] for one in listed] == ["good", "incomplete"]
    assert b"log 'debug' is missing" in Cli(None).ok("backups", "list", place)
    assert "is incomplete" in cli.fails(14, "backups", "verify", place)
    assert cli.json("status")["last_backup_at_ms"] == good["started_at_ms"]
    (tmp_path / "place/data" / good["name"] / "00000000").unlink()
    assert "--store" not in cli.fails(14, "backups", "verify", place)
    assert b"No good backup is left" in cli.ok("status")


def test_a_log_comes_back_under_any_name_from_the_backup_that_has_it(cli, tmp_path):
    place = (tmp_path / "place").as_uri()
    name = cli.json("backup", place)["backup"]["name"]
    cli.ok("log", "delete", "log", "--force", "--yes")
    cli.ok("backup", place)
    assert f"--name {name}" in cli.fails(4, "restore", place, "--log", "log")
    for wrong in ("=new", "log=", "log=a b"):
        assert wrong.strip("log=") in cli.fails(3, "restore", place, "--name", name, "--log", wrong)
    command = "restore", place, "--name", name, "--log", "log", "--log", "log=copy"
    assert cli.json(*command)["logs"]["copy"]["entries"] == 1
    assert cli.ok("read", "log") == cli.ok("read", "copy") == b"one\n"
    assert b"already there" in cli.ok(*command)


def test_a_restore_names_the_last_backup_with_an_earlier_log_of_that_name(cli, tmp_path, caplog):
    place = (tmp_path / "place").as_uri()
    names = [cli.json("backup", place)["backup"]["name"] for _ in range(2)]
    assert "--name" not in cli("restore", place, "--log", "log=first").stderr + caplog.text
    cli.ok("log", "delete", "log", "--force", "--yes")
    cli.ok("log", "create", "log")
    cli.ok("backup", place)
    assert f"--name {names[1]}" in cli.fails(3, "restore", place, "--log", "log=copy")


def test_a_restored_store_waits_until_its_users_are_confirmed(cli, tmp_path):
    for line in ("add ann", "add former", "grant Group:staff read orders"):
        assert cli("user", *line.split()).exit_code == 0
    cli.ok("backup", "saved")
    new = Cli(str(tmp_path / "new"))
    for _ in range(2):
        assert "access to ann, former, Group:staff" in new.fails(3, "restore", "saved")
        assert "--confirm-users" in new.fails(3, "append", "log", "--entry", "two")
    assert new("user", "remove", "former").exit_code == 0
    new.ok("restore", "saved", "--confirm-users")
    assert "former" not in [user["name"] for user in new.json("user", "list")]
    new.ok("append", "log", "--entry", "two")


def test_a_secret_is_confirmed_like_a_user_if_it_is_demanded():
    assert admitted_by(Rules(secrets=("old",))) == []
    assert "secret" in admitted_by(Rules(secrets=("old",), demands_secret=True))[0]


def test_a_single_backup_is_refused_inside_the_store(cli, tmp_path):
    for inside in ("store/monday", "store/objects/tuesday"):
        assert "keep backups apart" in cli.fails(3, "backup", inside)
        assert not (tmp_path / inside).exists()


def test_a_change_of_the_index_of_a_single_backup_is_noticed(cli, tmp_path):
    cli.ok("backup", "saved")
    index = tmp_path / "saved/backup.json"
    index.write_text(index.read_text().replace('["log"]', "[]"))
    assert "fails its checksum" in Cli(str(tmp_path / "new")).fails(14, "restore", "saved")


def test_a_directory_place_can_be_emptied_and_filled_again_and_loses_old_temporary_files(
    cli, tmp_path
):
    async def work():
        async with (
            wp.connect(cli.store) as store,
            backup.open_place((tmp_path / "place").as_uri(), creates=True) as place,
        ):
            for _ in range(2):
                made = await backup.back_up_to(store, place, lambda *_: None)
                await backup.prune(place, names=[made.name])
            left.parent.mkdir(parents=True)
            left.write_bytes(b"half")
            os.utime(left, (0, 0))
            await backup.prune(place)

    left = tmp_path / "place/data/20200101-000000-1/.wp-tmp-1"
    asyncio.run(work())
    assert not left.exists()


def test_a_log_that_is_restored_under_a_name_of_the_audit_trail_does_not_break_that(cli):
    cli.ok("backup", "saved")
    cli.ok("restore", "saved", "--log", "log=audit.monday")
    shown = cli("audit")
    assert shown.exit_code == 0
    assert "log 'audit.monday' has entries that are no events" in shown.stderr
