"""Sends a test message from the console."""

from woodpecker.errors import Conflict
from woodpecker.server.console.answers import Answer
from woodpecker.server.console.asked import Sending
from woodpecker.server.console.backend import READ_ONLY, Backend
from woodpecker.server.console.messages import position_text
from woodpecker.streaming.client.messages import Message


class Sent(Answer):
    """The partition and the position of a message that is durable."""

    partition: int
    place: str


async def send_message(backend: Backend, asked: Sending) -> Sent:
    """Send one message. This needs --console write and the permission to write the channel"""
    if not backend.view.may_change:
        raise Conflict(READ_ONLY)
    given = asked.body
    payload = given.payload_base64 or (given.payload or "").encode()
    key = given.key if given.key_base64 is None else given.key_base64
    message = Message(payload, key=key, type=given.type, properties=given.properties)
    async with backend.service() as client:
        channel = await client.open_channel(asked.name)
        # Choosing the partition here avoids opening a producer for each of them.
        if given.partition is not None:
            number = given.partition
        elif message.key is not None:
            number = channel.partition_of(message.key)
        else:
            number = int(backend.runtime.random() * channel.partitions)
        async with channel.partition(number).producer() as producer:
            position = await producer.send(message)
    return Sent(partition=number, place=position_text(position))
