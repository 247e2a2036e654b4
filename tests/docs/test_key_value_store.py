"""examples/key_value_store.py in one process. tests/faults/test_failover.py kills and pauses it."""

import json

from examples import key_value_store
from examples.key_value_store import LOG, Store, main

import woodpecker as wp


def test_a_restart_needs_only_a_snapshot_and_the_changes_after_it(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(key_value_store, "SNAPSHOT_EVERY", 5)
    for first in (0, 5, 10):
        main(str(tmp_path), "colour=red", "size=9", *(f"count={first + n}" for n in range(5)))
    main(str(tmp_path), "size=")
    main(str(tmp_path))
    assert json.loads(capsys.readouterr().out.splitlines()[-1]) == {"colour": "red", "count": "14"}
    with wp.blocking.connect(tmp_path) as client:
        assert client.open_log(LOG).earliest() >= 5


def test_a_read_replica_sees_the_write_that_it_waits_for(tmp_path):
    with wp.blocking.connect(tmp_path) as client:
        log = client.create_log(LOG)
        with (
            Store(log) as store,
            log.open_writer(standby=True) as writer,
            wp.blocking.connect(tmp_path, read_only=True) as other,
            Store(other.open_log(LOG), read_only=True) as reader,
        ):
            for value in ("1", "2", None):
                assert reader.get("a", after=store.put(writer, "a", value)) == value
