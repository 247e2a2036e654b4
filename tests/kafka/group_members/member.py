"""A group member for members.py, with librdkafka."""

import os
import sys

from confluent_kafka import Consumer, KafkaException


def main(address, group, topics):
    settings = {"bootstrap.servers": address, "group.id": group, "log_level": 0}
    consumer = Consumer(settings | {"auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe(topics.split(","))
    while True:
        messages = [one for one in consumer.consume(100, 0.2) if not one.error()]
        for one in messages:
            os.write(1, b"read %s\n" % one.value())
        try:
            if messages:
                consumer.commit(asynchronous=False)
        except KafkaException as error:
            os.write(1, f"error {error}\n".encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
