"""The producer of the queue benchmarks."""

import itertools

from woodpecker.bench.queues import child
from woodpecker.bench.queues.board import Board


async def test_a_timer_that_fires_early_sends_nothing(tmp_path, monkeypatch):
    Board.create(tmp_path / "board")
    board, sent, readings = Board(tmp_path / "board"), [], itertools.count()

    async def send(batches):
        sent.append(len(batches))
        board.counts[0] += len(batches)

    monkeypatch.setattr(child, "now", lambda: next(readings) / 10_000)
    await child.Producer(send, board, 1).paced(0.003, 1_000)
    assert sent == [1, 1, 1]
