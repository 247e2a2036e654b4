"""examples/key_value_store.py recovers all changes, wherever its predecessor stopped."""

from __future__ import annotations

import json

import pytest
from examples.key_value_store import main, open_store

import woodpecker as wp


def test_a_restart_needs_only_the_last_snapshot_and_the_changes_after_it(tmp_path, capsys):
    main(str(tmp_path), "colour=red", "size=9", *(f"count={n}" for n in range(203)))
    main(str(tmp_path), "size=")
    assert json.loads(capsys.readouterr().out.splitlines()[1]) == {"colour": "red", "count": "202"}
    with wp.blocking.connect(tmp_path) as client:
        kept = [len(list(client.open_log(name).read())) for name in ("snapshots", "changes")]
    assert kept == [1, 6]


def test_a_successor_takes_over_in_the_middle_of_a_snapshot(monkeypatch):
    def crash(*_, **__):
        raise SystemExit

    with wp.blocking.connect("memory://") as client, open_store(client) as old:
        old.put("a", "1")
        old.snapshot()
        old.put("b", "2")
        monkeypatch.setattr(wp.blocking.Log, "trim", crash)
        with pytest.raises(SystemExit):
            old.snapshot()
        with open_store(client) as new:
            with pytest.raises(wp.Fenced):
                old.put("a", "stale")
            new.put("c", "3")
        with open_store(client) as newest:
            assert newest.data == {"a": "1", "b": "2", "c": "3"}
