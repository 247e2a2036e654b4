"""An export tells of blank payloads, and can leave them out."""

import pyarrow as pa
import pytest
from tests.unit.cli.kit import Cli

EXPORT = "read", "orders", "--format=arrow", "--payload=json"


@pytest.fixture
def orders(tmp_path):
    cli = Cli(str(tmp_path / "store"))
    cli.ok("log", "create", "orders")
    cli.append("orders", b'{"id": 1}\n \t\n\xef\xbb\xbf\n{"id": 2, "new": 3}\n{}\n\n', tmp_path)
    return cli


def ids(data):
    return pa.ipc.open_file(data).read_all()["id"].to_pylist()


def test_blank_payloads_are_counted(orders):
    done = orders(*EXPORT)
    assert done.exit_code == 0 and ids(done.stdout_bytes) == [1, None, None, 2, None, None]
    assert "3 blank payloads" in done.stderr and "--skip-blank" in done.stderr
    assert "1 blank payload " in orders(*EXPORT, "--limit=2").stderr
    assert ids(orders.ok(*EXPORT, "--limit=1")) == [1]


def test_blank_payloads_are_left_out(orders):
    assert ids(orders.ok(*EXPORT, "--skip-blank")) == [1, 2, None]
    assert ids(orders.ok(*EXPORT, "--skip-blank", "--limit=2")) == [1, 2]
    assert "needs --format" in orders.fails(3, "read", "orders", "--skip-blank")
