"""An old or a lost SQLite file, in the modes ``file`` and ``object``, through the command line."""

import asyncio
import shutil
from pathlib import Path

import pytest
from tests.older_stores import use_older_marker
from tests.unit.cli.kit import Cli

import woodpecker as wp
from woodpecker.log.integrity.evidence import Search

CORRUPT = 14


class Store(Cli):
    def __init__(self, directory: Path, mode: str):
        self.path, self.copy = directory / "store", directory / "copy"
        super().__init__(str(self.path))
        self.ok("log", "create", "orders", "--mode", mode)

    def write(self, *payloads, log="orders"):
        async def work():
            async with wp.connect(self.path, background=False) as client:
                opened = await client.open_log(log)
                async with opened.open_writer(producer="p") as writer:
                    return await writer.append_many(payloads, sequence=writer.next_sequence)

        return asyncio.run(work())

    def alter(self, **options):
        with wp.blocking.connect(self.path, background=False) as client:
            client.open_log("orders").alter(**options)

    def save(self):
        self.copy.mkdir()
        for file in self.path.glob("metadata.sqlite*"):
            shutil.copy(file, self.copy)

    def put_back(self):
        """Without ``save``, this leaves no metadata at all."""
        for file in self.path.glob("metadata.sqlite*"):
            file.unlink()
        for file in self.copy.glob("*"):
            shutil.copy(file, self.path)

    def forget_notes(self):
        """Makes the data look as if version 0.3.0 had written it."""
        shutil.rmtree(self.path / "objects/names")
        for note in self.path.glob("objects/*/sealed/note-*"):
            note.unlink()

        async def replace_marker():
            async with wp.connect(self.path, background=False) as client:
                await use_older_marker(client.environment.adapters.objects(""))

        asyncio.run(replace_marker())

    def data(self):
        return {one: one.stat().st_size for one in self.path.glob("*/*/**/*") if one.is_file()}

    def repaired(self, *flags):
        assert self.json("repair", "--yes", *flags)["applied"]
        assert b"nothing to repair" in self.ok("repair")


@pytest.fixture(params=["file", "object"])
def store(request, tmp_path):
    return Store(tmp_path, request.param)


@pytest.mark.parametrize("is_sealed", [False, True])
def test_every_command_refuses_until_the_repair(store, is_sealed):
    store.write(b"a")
    store.save()
    store.write(b"b")
    store.ok("log", "create", "later")
    store.write(b"x", log="later")
    if is_sealed:
        store.ok("log", "gc")
    store.put_back()
    before = store.data()
    for command in (
        "read orders",
        "log verify orders",
        "log gc",
        "log trim orders --before 1 --yes",
        "log recover orders --accept-loss",
        "log delete orders --yes",
        "read later",
        "log create later",
        "repair",
        "repair --resume-retention orders",
        "repair --resume-retention later",
        "repair --dry-run --yes",
    ):
        assert "woodpecker repair" in store.fails(CORRUPT, *command.split())
    assert "woodpecker repair" in store("doctor").stdout
    assert "users, keys, grants" in store("repair").stdout
    assert store.data() == before
    store.repaired()
    assert store.write(b"c") == range(2, 3)
    store.ok("log", "gc")
    store.ok("log", "verify", "orders")
    assert (store.ok("read", "orders"), store.ok("read", "later")) == (b"a\nb\nc\n", b"x\n")


def test_a_log_that_was_trimmed_away_goes_on_at_its_seq_without_any_metadata(store):
    store.write(b"a", b"b")
    store.ok("log", "trim", "orders", "--before", "2", "--yes")
    store.put_back()
    assert "woodpecker repair" in store.fails(3, "log", "create", "orders")
    store.repaired()
    assert store.write(b"c") == range(2, 3)


def test_a_log_without_notes_gets_a_name_and_its_missing_start_needs_consent(store):
    store.write(b"a")
    store.write(b"b")
    store.ok("log", "trim", "orders", "--before", "1", "--yes")
    store.ok("log", "gc")
    store.write(b"c")
    store.forget_notes()
    store.put_back()
    assert "seqs 0 to 0 were not found" in store.fails(CORRUPT, "repair", "--yes")
    store.repaired("--accept-loss")
    (name,) = (f"recovered-{one.parent.name}" for one in store.path.glob("objects/*/sealed"))
    assert store.ok("read", name) == b"b\nc\n"
    store.ok("log", "verify", name)


def test_a_missing_segment_is_never_skipped(store):
    store.save()
    for payload in (b"a", b"b", b"c"):
        store.write(payload)
    store.ok("log", "gc")
    sorted(store.path.glob("objects/*/sealed/0*"))[1].unlink()
    store.put_back()
    assert "entries are missing" in store.fails(CORRUPT, "repair", "--yes", "--accept-loss")
    store.fails(CORRUPT, "read", "orders")


def test_a_log_is_followed_to_a_storage_that_the_metadata_does_not_know(store, tmp_path):
    store.write(b"a")
    store.ok("log", "gc")
    store.save()
    store.ok("log", "alter", "orders", "--storage", (tmp_path / "other").as_uri())
    store.write(b"b")
    store.ok("log", "gc")
    store.put_back()
    store.fails(CORRUPT, "read", "orders")
    store.repaired()
    assert store.ok("read", "orders") == b"a\nb\n"


def test_a_change_of_mode_is_followed(tmp_path, monkeypatch):
    store = Store(tmp_path, "object")
    store.save()
    store.ok("log", "alter", "orders", "--mode", "file")
    store.write(b"a")
    store.put_back()
    # Version 0.4.0 notes only the move.
    next(store.path.glob("objects/*/sealed/note-options-*")).unlink()
    with monkeypatch.context() as mutant:
        mutant.setattr(Search, "_follow_moves", lambda _: asyncio.sleep(0))
        assert store.ok("read", "orders") == b""
    store.fails(CORRUPT, "read", "orders")
    store.repaired()
    assert store.ok("read", "orders") == b"a\n"


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_raised_retention_returns_and_is_paused_until_it_is_resumed(store, is_lost):
    store.write(b"a")
    store.write(b"b")
    store.ok("log", "gc")
    store.alter(retention_bytes=1)
    if not is_lost:
        store.save()
    store.alter(retention_bytes=1_000_000)
    store.put_back()
    assert "woodpecker repair" in store("log", "gc").stderr
    store.repaired()
    (hold,) = store.json("status")["holds"]
    assert "1000000 bytes" in hold["text"]
    for command in ("status", "repair"):
        assert hold["command"].encode() in store.ok(command)
    store.alter(retention_bytes=1)
    store.ok("log", "gc")
    assert store.ok("read", "orders") == b"a\nb\n"
    assert "no log matches" in store("repair", "--resume-retention", "order").stderr
    assert store.json("repair", "--resume-retention", "*") == {"resumed": ["orders"]}
    assert store.json("status")["holds"] == []
    store.ok("log", "gc")
    assert b"a" not in store.ok("read", "orders")


def test_a_copy_and_a_restored_backup_open_and_keep_a_hold(store, tmp_path):
    store.write(b"a")
    store.alter(retention_bytes=1_000_000)
    store.put_back()
    store.repaired()
    store.ok("backup", str(tmp_path / "backup"))
    restored = Cli(str(tmp_path / "restored"))
    restored.ok("restore", str(tmp_path / "backup"))
    for other in (restored, Cli(str(shutil.copytree(store.path, tmp_path / "copied")))):
        other.ok("log", "alter", "orders", "--retention-age-s", "7200")
        assert other.ok("read", "orders") == b"a\n"
        assert [one["log"] for one in other.json("repair")["holds"]] == ["orders"]
