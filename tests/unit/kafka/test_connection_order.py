"""What a server remembers about the connections of transactional producers."""

import pickle

from woodpecker.kafka.connection.connection_order import ConnectionOrder
from woodpecker.streaming.core.txn.coordinator import Holder


def test_long_names_take_no_more_memory_than_short_ones():
    order, who = ConnectionOrder(), Holder("i" * 1_000, 7, 0)
    groups = [f"{number:016000}" for number in range(100)]
    assert all(order.admit(who, 2, group) for group in groups)
    assert not any(order.admit(who, 1, group) for group in groups)
    assert order.admit(who, 1)
    assert len(pickle.dumps(order)) < 100 * 100
