"""The requests to a bucket do not grow with the number of topics."""

from functools import partial

import pytest

from woodpecker.bench.distant.model import run_model
from woodpecker.bench.distant.topics import partition_costs, requests_against_one_topic


def test_a_new_producer_on_many_topics_costs_about_as_much_as_on_one():
    assert run_model(partial(requests_against_one_topic, topics=200)) > 0.5


@pytest.mark.deep
def test_idle_members_ask_no_more_with_ten_times_the_partitions():
    few, many = (run_model(partial(partition_costs, topics=topics)) for topics in (1, 10))
    assert 0 < many.idle_requests_s < 1.1 * few.idle_requests_s
