"""Gives messages the property that stands for ``deliver_after_s``."""

from math import ceil
from reprlib import repr as brief

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.messages import Item, Keyed, Message, as_message
from woodpecker.streaming.core.queues.delays import DELIVER_AFTER, as_property
from woodpecker.streaming.core.queues.records import DELAY_MAX_MS


def with_delay(items: list[Item], deliver_after_s: float) -> list[Item]:
    """Return copies of messages with this delay in place of their own. Raises: InvalidRequest."""
    is_number = isinstance(deliver_after_s, int | float) and not isinstance(deliver_after_s, bool)
    if not is_number or not 0 <= deliver_after_s * 1000 <= DELAY_MAX_MS:
        text = f"give seconds from 0 to {DELAY_MAX_MS // 1000:,}"
        raise InvalidRequest(f"deliver_after_s={brief(deliver_after_s)}: {text}")
    delay_ms = ceil(round(deliver_after_s * 1000, 3))
    added = [as_property(delay_ms)] if delay_ms else []
    return [
        Message(
            message.payload,
            key=message.key,
            properties=[pair for pair in message.pairs if pair[0] != DELIVER_AFTER] + added,
            type=message.type,
        )
        for message in map(as_message, items)
    ]


def has_delay(item: Item) -> bool:
    """Return whether a message that waits to be sent has a delay."""
    return isinstance(item, Message | Keyed) and DELIVER_AFTER in dict(item.pairs)
