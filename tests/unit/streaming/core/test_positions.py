"""The positions of a batch are made without their constructor, and must not differ from others."""

import dataclasses
import pickle

import pytest

from woodpecker.streaming.core.values import Position, positions


def test_the_positions_of_a_batch_are_ordinary_positions():
    made = positions(7, 100, 5, 2, 3)
    expected = [Position(7 + at, 0, 100 + at, 5, 2) for at in range(3)]
    assert list(map(dataclasses.astuple, made)) == list(map(dataclasses.astuple, expected))
    assert pickle.dumps(made) == pickle.dumps(expected)
    assert set(made) == set(expected)
    with pytest.raises(dataclasses.FrozenInstanceError):
        made[0].seq = 1
