"""The archives, transactions and groups that 3a66e54 stored at feature level 3 are all there."""

import json
import tarfile
from pathlib import Path

import pytest
from confluent_kafka import Producer
from tests.compatibility.stores.service.contents import TIMEOUT_S, ask, contents_of
from tests.compatibility.stores.service.test_service import known_fields
from tests.integration.streaming_kit import up

from woodpecker.streaming.codec.checkpoint import decode_checkpoint

ARCHIVE = Path(__file__).with_name("3a66e54.tar.xz")
TABLES = (
    "policies", "archives", "archive_objects", "uncopied", "transactional_ids", "open_txns",
    "closed_txns", "aborted_txns", "pending_offsets", "consumer_groups",
)  # fmt: skip


@pytest.fixture
def unpacked(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, filter="fully_trusted")
    return tmp_path


def test_its_checkpoints_have_rows_in_every_table(unpacked):
    files = (unpacked / "store").glob("**/checkpoints/*")
    folds = [decode_checkpoint(path.read_bytes()) for path in files if path.is_file()]
    assert [name for name in TABLES if not any(getattr(fold, name) for fold in folds)] == []


@pytest.mark.parametrize("source", ["store", "backup"])
async def test_everything_is_there(unpacked, source):
    store = unpacked / "store"
    if source == "backup":
        store.rename(unpacked / "original")
        ask(store, "restore", str(unpacked / "backup"))
    server = up(unpacked)
    server.argv += ["--kafka", "127.0.0.1:0"]
    try:
        options = {"bootstrap.servers": (await server.start())["kafka"]}
        # This aborts the open transaction, whose records and offsets must never show.
        Producer(options | {"transactional.id": "shop.unfinished"}).init_transactions(TIMEOUT_S)
        found = contents_of(store, options)
    finally:
        server.cleanup()
    recorded = json.loads((unpacked / "contents.json").read_text())
    assert recorded["records"]["shop.state/0"]["count"] == 4
    assert known_fields(found, recorded) == recorded
