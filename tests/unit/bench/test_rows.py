"""The follower of ``bench lasting --load rows`` notices any wrong byte, and odd flags are refused."""

import pytest
from typer.testing import CliRunner

from woodpecker.bench.lasting.rows import STAMP, Comparison, Rows
from woodpecker.cli.main import app

ROWS = Rows(16)


def sent(shard=0):
    return [row for number in range(3) for row in ROWS.batch(shard, number, STAMP.pack(number))]


@pytest.mark.parametrize("step", [1, 85, 256, 768])
def test_right_rows_pass_in_lists_of_any_length(step):
    comparison, rows = Comparison(ROWS, 0), sent()
    lists = [rows[at : at + step] for at in range(0, len(rows), step)]
    assert [moment for one in lists for moment in comparison.take(one)] == [0, 1, 2]


@pytest.mark.parametrize("row", [256, 257, 511])
def test_a_flipped_bit_in_any_byte_is_noticed(row):
    for byte in range(16):
        rows = sent()
        rows[row] = bytes(value ^ (at == byte) for at, value in enumerate(rows[row]))
        with pytest.raises(ValueError, match="batch 1 of shard 0"):
            Comparison(ROWS, 0).take(rows)


def test_lost_repeated_and_misplaced_rows_are_noticed():
    rows = sent()
    for wrong in (rows[:9] + rows[10:], rows[256:], rows[:256] + rows, sent(shard=1)):
        with pytest.raises(ValueError, match="wrong or out of order"):
            Comparison(ROWS, 0).take(wrong)


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        ("--call submit", "--call needs"),
        ("--own-log", "--own-log and"),
        ("--in-flight 8MiB", "--in-flight need"),
        ("--load crowd --own-log", "--own-log does not apply"),
        ("--load rows --call send", "--call 'send'"),
        ("--load rows --call=", "--call ''"),
        ("--load rows --client kafka", "leave out --client"),
        ("--load rows --size 100000", "--size of a row"),
        ("--load rows --connections 2", "--connections needs"),
    ],
)
def test_a_flag_that_does_not_apply_is_refused(flags, named, tmp_path):
    result = CliRunner().invoke(app, ["bench", "lasting", "--store", str(tmp_path), *flags.split()])
    assert result.exit_code
    assert named in " ".join(f"{result.output} {result.exception}".split())
