"""The value of the choice "topic" that adds Kafka's transactions."""

import time

import pytest
from confluent_kafka import KafkaException, Producer
from tests.combinations.day.clients.base import TIMEOUT_S
from tests.combinations.day.clients.kafka import KafkaClient
from tests.combinations.day.topics import NEIGHBOUR, Topic

ID = "shop.refunds"


class WithTransactions(Topic):
    """Each check commits one transaction and aborts two, the second of them as the operator.

    They write to the neighbour, because markers take offsets and the topic's lags must be exact. The
    day then checks that each client gets exactly the committed messages.
    """

    def check(self, day):
        super().check(day)
        producer = Producer(
            KafkaClient(day.service, day.user)._options() | {"transactional.id": ID}
        )
        producer.init_transactions(TIMEOUT_S)

        def write(payload):
            producer.begin_transaction()
            producer.produce(NEIGHBOUR, payload, "refund")
            assert producer.flush(TIMEOUT_S) == 0

        write("aborted by its producer")
        producer.abort_transaction(TIMEOUT_S)
        payload = f"refund {len(day.sent[NEIGHBOUR])}"
        write(payload)
        producer.commit_transaction(TIMEOUT_S)
        day.sent[NEIGHBOUR].append(("refund", payload))

        write("aborted by the operator")
        # The list lacks the transactions of a log that is just moving to another member.
        deadline = time.monotonic() + TIMEOUT_S
        while not (listed := day.shell.json("transaction", "list")) and time.monotonic() < deadline:
            time.sleep(0.2)
        (found,) = listed
        assert (found["transactional_id"], found["state"]) == (ID, "Ongoing")
        assert found["partitions"] == [f"{NEIGHBOUR}:0"]
        day.shell.run("transaction", "abort", ID)
        with pytest.raises(KafkaException):
            producer.commit_transaction(TIMEOUT_S)
