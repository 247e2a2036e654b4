"""The streaming service: publish and subscribe on named channels. See docs/reference/channels.md.

The public names of its clients, and nothing else. They are loaded when first used, so that importing a
part of the service does not load the whole.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from woodpecker.app.streaming import connect
    from woodpecker.streaming.client.channel import Channel
    from woodpecker.streaming.client.client import StreamingClient
    from woodpecker.streaming.client.describing import ChannelDescription
    from woodpecker.streaming.client.messages import Message, Tick, TickSignal
    from woodpecker.streaming.client.policy import Compaction
    from woodpecker.streaming.client.queues.redrive import Redrive
    from woodpecker.streaming.client.queues.shared import SharedSubscription
    from woodpecker.streaming.client.queues.state import QueueState
    from woodpecker.streaming.client.queues.worker import SharedMessage
    from woodpecker.streaming.client.read.deliveries import BatchConsumption, Consumption
    from woodpecker.streaming.client.replicas.descriptions import (
        ReplicaDescription,
        ReplicaNode,
        ReplicaSnapshot,
    )
    from woodpecker.streaming.client.replicas.message_list import MessageList
    from woodpecker.streaming.client.replicas.replica import ChannelReplica
    from woodpecker.streaming.client.subscriptions.admin import Lag, SubscriptionState
    from woodpecker.streaming.client.subscriptions.subscription import Subscription
    from woodpecker.streaming.client.trimming import ChannelTrim
    from woodpecker.streaming.client.write.producer import Producer, Transaction
    from woodpecker.streaming.core.broadcast_origin import BroadcastOrigin
    from woodpecker.streaming.core.values import Boundary, Position, Where
    from woodpecker.streaming.standalone import Standalone
    from woodpecker.tables.iceberg import Appended

__all__ = [
    "Appended",
    "BatchConsumption",
    "Boundary",
    "BroadcastOrigin",
    "Channel",
    "ChannelDescription",
    "ChannelReplica",
    "ChannelTrim",
    "Compaction",
    "Consumption",
    "Lag",
    "Message",
    "MessageList",
    "Position",
    "Producer",
    "QueueState",
    "Redrive",
    "ReplicaDescription",
    "ReplicaNode",
    "ReplicaSnapshot",
    "SharedMessage",
    "SharedSubscription",
    "Standalone",
    "StreamingClient",
    "Subscription",
    "SubscriptionState",
    "Tick",
    "TickSignal",
    "Transaction",
    "Where",
    "connect",
]

_HOMES = {
    "Appended": "woodpecker.tables.iceberg",
    "BatchConsumption": "woodpecker.streaming.client.read.deliveries",
    "Boundary": "woodpecker.streaming.core.values",
    "BroadcastOrigin": "woodpecker.streaming.core.broadcast_origin",
    "Channel": "woodpecker.streaming.client.channel",
    "ChannelDescription": "woodpecker.streaming.client.describing",
    "ChannelReplica": "woodpecker.streaming.client.replicas.replica",
    "ChannelTrim": "woodpecker.streaming.client.trimming",
    "Compaction": "woodpecker.streaming.client.policy",
    "Consumption": "woodpecker.streaming.client.read.deliveries",
    "Lag": "woodpecker.streaming.client.subscriptions.admin",
    "Message": "woodpecker.streaming.client.messages",
    "MessageList": "woodpecker.streaming.client.replicas.message_list",
    "Position": "woodpecker.streaming.core.values",
    "Producer": "woodpecker.streaming.client.write.producer",
    "QueueState": "woodpecker.streaming.client.queues.state",
    "Redrive": "woodpecker.streaming.client.queues.redrive",
    "ReplicaDescription": "woodpecker.streaming.client.replicas.descriptions",
    "ReplicaNode": "woodpecker.streaming.client.replicas.descriptions",
    "ReplicaSnapshot": "woodpecker.streaming.client.replicas.descriptions",
    "SharedMessage": "woodpecker.streaming.client.queues.worker",
    "SharedSubscription": "woodpecker.streaming.client.queues.shared",
    "Standalone": "woodpecker.streaming.standalone",
    "StreamingClient": "woodpecker.streaming.client.client",
    "Subscription": "woodpecker.streaming.client.subscriptions.subscription",
    "SubscriptionState": "woodpecker.streaming.client.subscriptions.admin",
    "Tick": "woodpecker.streaming.client.messages",
    "TickSignal": "woodpecker.streaming.client.messages",
    "Transaction": "woodpecker.streaming.client.write.producer",
    "Where": "woodpecker.streaming.core.values",
    "connect": "woodpecker.app.streaming",
}


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module 'woodpecker.streaming' has no attribute {name!r}")
    value = getattr(import_module(_HOMES[name]), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted([*globals(), *__all__])
