"""Whatever a reader returns can be passed to another process."""

import copy
import pickle

import pytest
from tests.unit.blocking.test_blocking_parity import blocking_client

import woodpecker as wp


def pickled(value):
    return pickle.loads(pickle.dumps(value))


def fields(value):
    found = {name: getattr(value, name) for name in dir(value) if not name.startswith("_")}
    return type(value), {name: one for name, one in found.items() if not callable(one)}


@pytest.mark.parametrize("compression", ["none", "zstd"])
def test_entries_and_batches(tmp_path, compression):
    with wp.blocking.connect(tmp_path) as store:
        log = store.create_log("orders", compression=compression)
        with log.open_writer() as writer:
            writer.append_many([wp.Entry(b"%d" % n * 500, headers={"a": "b"}) for n in range(3)])
        (entry,), (batch,) = log.read(1, end=2), log.read_batches(1, end=2)
    assert fields(entry) == fields(pickled(entry))
    assert fields(batch) == fields(pickled(batch))


def test_messages_of_every_reader():
    with blocking_client() as client:
        channel = client.create_channel("jobs", partitions=2)
        with channel.partition(1).producer() as producer:
            producer.send(b"job", key="k", type="t", properties={"a": "b"})
        with channel.subscribe("s") as plain, channel.subscribe("w", shared=True) as jobs:
            job = next(jobs)
            for value in (job, next(plain), *channel.consume(end="tail"), wp.TickSignal(7)):
                assert fields(pickled(pickled(value))) == fields(value)
            for settle in (jobs.ack, jobs.nack, jobs.extend, jobs.reject):
                with pytest.raises(wp.InvalidRequest, match="pickled copy"):
                    settle(pickled(job))
            jobs.ack(copy.copy(job))
        assert channel.lag("w").messages == 0
