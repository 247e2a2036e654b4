"""A group member for members.py, with kafka-python or aiokafka. Both commit by themselves."""

import asyncio
import os
import sys

from aiokafka import AIOKafkaConsumer
from kafka import KafkaConsumer


async def with_aiokafka(topics, settings):
    async with AIOKafkaConsumer(*topics, **settings) as consumer:
        async for one in consumer:
            os.write(1, b"read %s\n" % one.value)


def main(library, address, group, topics):
    settings = {"bootstrap_servers": address.split(","), "group_id": group}
    settings["auto_offset_reset"] = "earliest"
    if library == "aiokafka":
        asyncio.run(with_aiokafka(topics.split(","), settings))
    else:
        for one in KafkaConsumer(*topics.split(","), **settings):
            os.write(1, b"read %s\n" % one.value)


if __name__ == "__main__":
    main(*sys.argv[1:])
