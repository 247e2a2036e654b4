"""``bench`` keeps its metadata where ``--metadata`` says, or refuses the option by name."""

import pytest
from tests.unit.cli.kit import Cli

from woodpecker.bench.target import Target


def test_a_run_uses_a_scratch_place_below_the_metadata(tmp_path, monkeypatch):
    found, remove = [], Target.remove

    async def look_then_remove(self):
        found.extend(
            path.relative_to(tmp_path).parts[0] for path in tmp_path.rglob("metadata.sqlite")
        )
        await remove(self)

    monkeypatch.setattr(Target, "remove", look_then_remove)
    metadata = tmp_path / "metadata"
    Cli(str(tmp_path / "store")).ok(
        "--metadata",
        metadata.as_uri(),
        "bench",
        "append",
        "--rate",
        "100",
        "--pairs",
        "1",
        "--seconds",
        "0.05",
    )
    assert found == ["metadata"]
    assert list(metadata.iterdir()) == []


@pytest.mark.parametrize(
    ("flag", "words"),
    [
        ("--metadata", ["append", "--nodes", "3"]),
        ("--metadata", ["stream"]),
        ("--metadata", ["targets"]),
        ("--buffer", ["append"]),
    ],
)
def test_an_option_that_cannot_be_applied_is_refused(tmp_path, monkeypatch, flag, words):
    # Without the refusal a whole benchmark would run, for minutes.
    for start in ("bench.target.make_target", "base.host.machine.load_average"):
        monkeypatch.setattr(f"woodpecker.{start}", lambda *_: pytest.fail("it was not refused"))
    done = Cli(str(tmp_path / "store"))(flag, tmp_path.as_uri(), "bench", *words)
    assert done.exit_code == 3
    assert flag in done.stderr.splitlines()[-1]
