"""Decodes messages for the console, which keeps working while the schema registry does not."""

import asyncio
from collections.abc import Collection
from functools import lru_cache

from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import WoodpeckerError
from woodpecker.server.console.login import Authenticator
from woodpecker.streaming.client.messages import Message
from woodpecker.streaming.core.access.grants import possible_topic
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.tables.schemas.decoder import Decoder, Undecodable, schema_id_of
from woodpecker.tables.schemas.registry import RegistryClient, SchemaRegistry

WAIT_S = 2.5
RETRY_MS = 10_000.0
# Decoding runs in the event loop that also serves producers.
LARGEST_BYTES = 1 << 20
KEPT_CHANNELS = 64


class Decoding:
    """Uses the registry that the server's settings name. Without one, it decodes nothing.

    A message can name any schema, and the registry sees only the server's login. With a
    ``reception``, visitors who may not read every channel therefore get only the channel's own.
    """

    def __init__(
        self,
        registry: SchemaRegistry | None,
        runtime: Runtime,
        reception: Authenticator | None = None,
    ) -> None:
        self._client = None if registry is None else RegistryClient(registry)
        self._runtime = runtime
        self._reception = reception
        self._kept = lru_cache(KEPT_CHANNELS)(self._create)

    def of(self, channel: str) -> ChannelDecoding:
        """Return the current visitor's decoding of a channel. An id can mean another schema in each."""
        if self._client is None or self._reception is None or self._reception.reads_everything():
            return self._kept(channel, None)
        topic = possible_topic(channel)
        may_read_topic = topic and self._reception.allows(Action.READ, topic)
        return self._kept(channel, topic if may_read_topic else channel)

    def _create(self, channel: str, only_topic: str | None) -> ChannelDecoding:
        client = self._client
        if client is not None and only_topic is not None:
            client = client.limited_to(only_topic)
        return ChannelDecoding(client, self._runtime, only_topic or channel)


class ChannelDecoding:
    """Decodes the messages of one channel."""

    def __init__(self, client: RegistryClient | None, runtime: Runtime, channel: str) -> None:
        self._decoder = None if client is None else Decoder(client, channel)
        self._runtime = runtime
        self._outage = ""
        self._retry_at_ms = 0.0

    async def load(self, messages: Collection[Message]) -> None:
        """Fetch the schemas of these messages, unless the registry has just failed."""
        if self._decoder is None:
            return
        if self._runtime.monotonic_ms() >= self._retry_at_ms:
            self._decoder.forget_failures()
            self._set_outage("")
        if self._outage:
            return
        payloads, keys = (
            [message.payload for message in messages],
            [message.key for message in messages],
        )
        try:
            async with asyncio.timeout(WAIT_S):
                await self._decoder.load(payloads, keys)
        except TimeoutError:
            self._set_outage("the schema registry did not respond in time: try again")
        except WoodpeckerError as error:
            self._set_outage(str(error))

    def payload(self, message: Message) -> bytes | None:
        """Return a framed payload as JSON, and None for any other. Raises: Undecodable."""
        if self._decoder is None or (schema_id := schema_id_of(message.payload)) is None:
            return None
        if self._outage and schema_id not in self._decoder.schemas:
            raise Undecodable(self._outage)
        if len(message.payload) > LARGEST_BYTES:
            raise Undecodable("it is larger than 1 MiB: use `woodpecker consume --decode`")
        return self._decoder.payload(message.payload)

    def key(self, message: Message) -> str | None:
        """Return a framed key as text, and None for any other."""
        if self._decoder is None or len(message.key or b"") > LARGEST_BYTES:
            return None
        return self._decoder.key(message.key)

    def check_key(self, message: Message) -> None:
        """Raise Undecodable if the key may need a schema that cannot be fetched now."""
        if self._outage and schema_id_of(message.key) and self.key(message) is None:
            raise Undecodable(self._outage)

    def _set_outage(self, reason: str) -> None:
        self._outage = reason
        self._retry_at_ms = self._runtime.monotonic_ms() + RETRY_MS
