"""A store has one set of metadata, although every copy of it has the marker [C583, C584]."""

import asyncio
import shutil

import pytest
from tests.kit.servers.etcd import EtcdCluster
from tests.unit.cli.kit import Cli

import woodpecker as wp

INVALID, CORRUPT = 3, 14


@pytest.fixture(scope="module")
def real(tmp_path_factory):
    with EtcdCluster(tmp_path_factory.mktemp("real"), members=2) as etcd:
        yield etcd


@pytest.fixture
def spare(tmp_path):
    with EtcdCluster(tmp_path / "spare") as etcd:
        yield etcd


class Store(Cli):
    """A log with one entry before a snapshot of etcd, and one after it."""

    def __init__(self, directory, etcd):
        self.path, self.snapshot = directory / "store", directory / "snapshot"
        super().__init__(str(self.path))
        self.right = self.at(*etcd.endpoints)
        self.append(b"a")
        etcd.save_snapshot(self.snapshot)
        self.append(b"b")

    def at(self, *endpoints, typo=""):
        return "--metadata", f"etcd://{','.join(endpoints)}/{self.path.parent.name}{typo}"

    def append(self, payload):
        with wp.blocking.connect(self.path, metadata=self.right[1], background=False) as client:
            log = client.create_log("orders", mode="object", exist_ok=True)
            with log.open_writer() as writer:
                writer.append(payload)


@pytest.fixture
def store(tmp_path, real):
    return Store(tmp_path, real)


@pytest.mark.parametrize("mistake", ["no flag", "prefix"])
def test_other_metadata_needs_a_flag_and_then_replaces_the_first(store, real, mistake):
    other = store.at(*real.endpoints, typo="2") if mistake == "prefix" else ()
    told = store.fails(INVALID, *other, "repair", "--yes")
    assert "--new-metadata" in told and store.right[1] in told
    assert b"nothing to repair" in store.ok(*store.right, "repair")
    for new, old in ((other, store.right), (store.right, other)):
        store.ok(*new, "repair", "--yes", "--new-metadata")
        assert store.ok(*new, "read", "orders") == b"a\nb\n"
        assert "has replaced" in store.fails(CORRUPT, *old, "log", "list")
        assert "--new-metadata" in store.fails(INVALID, *old, "repair", "--yes")


def test_a_rehearsal_is_refused_on_the_store_and_works_on_a_copy(store, spare, tmp_path):
    spare.restore_snapshot(store.snapshot)
    other = store.at(*spare.endpoints)
    assert "still holds" in store.fails(INVALID, *other, "repair", "--yes")
    copy = Cli(str(shutil.copytree(store.path, tmp_path / "copy")))
    copy.ok(*other, "repair", "--yes")
    assert copy.ok(*other, "read", "orders") == store.ok(*store.right, "read", "orders")


def test_a_real_loss_needs_no_flag_on_new_hosts(tmp_path, real, spare):
    store = Store(tmp_path, spare)
    spare.lose_data()
    store.ok(*store.at(*real.endpoints), "repair", "--yes")
    assert store.ok(*store.at(*real.endpoints), "read", "orders") == b"a\nb\n"
    spare.restore_snapshot(store.snapshot)
    assert "has replaced" in store.fails(CORRUPT, *store.right, "log", "list")


def test_a_node_that_was_restored_alone_is_named_and_skipped(store, real, spare):
    spare.restore_snapshot(store.snapshot)
    mixed = store.at(*spare.endpoints, *real.endpoints)
    assert store(*mixed, "read", "orders").stdout == "a\nb\n"
    for command in ("doctor", "repair"):
        done = store(*mixed, command)
        assert done.exit_code == 0
        assert f"so {spare.endpoints[0]} is skipped" in " ".join(done.stdout.split())
    _, tie = store.at(*spare.endpoints, real.endpoints[0])
    done = store("--metadata", f"{tie}?timeout_ms=2000", "repair", "--yes")
    assert done.exit_code and "disagree" in done.stderr


def test_a_running_client_does_not_follow_its_node_into_the_past(tmp_path, spare):
    async def work():
        async with wp.connect(store.path, metadata=store.right[1], background=False) as client:
            assert await client.list_logs() == ["orders"]
            await client.create_log("later")
            # The node keeps its address, but now serves a cluster of its own.
            lone = etcd.members[0]
            lone.kill()
            spare.members[0].argv = [
                one.replace(spare.endpoints[0], etcd.endpoints[0]) for one in spare.members[0].argv
            ]
            spare.restore_snapshot(store.snapshot)
            for member in etcd.members[1:]:
                member.wait_ready()
            assert await client.list_logs() == ["later", "orders"]

    with EtcdCluster(tmp_path / "three", members=3) as etcd:
        store = Store(tmp_path, etcd)
        asyncio.run(work())


def test_a_mistyped_prefix_is_refused_without_a_note_of_the_right_one(store, real):
    shutil.rmtree(store.path / "objects/pairing")
    told = store.fails(INVALID, *store.at(*real.endpoints, typo="2"), "repair", "--yes")
    assert "under another prefix" in told and "--new-metadata" in told


def test_a_rehearsal_is_refused_beside_an_etcd_that_demands_a_login(tmp_path, real, spare):
    store = Store(tmp_path, spare)
    spare.enable_login("shop", "secret", prefix="/")
    other = store.at(*real.endpoints)
    assert "demands a login" in store.fails(INVALID, *other, "repair", "--yes")
    store.ok(*other, "repair", "--yes", "--new-metadata")
