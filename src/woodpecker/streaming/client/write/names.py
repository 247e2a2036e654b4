"""Gives a producer's name one writer in each partition, whichever handle opened it [C142].

A producer of a whole channel registers as ``name:3`` in partition 3, and a producer of that
partition alone as ``name``. Released clients do the same, and must still fence this one, so both
forms stay. Each producer therefore also takes a new epoch of the form that it does not write with.
"""

# ruff: noqa: SLF001  this module is a part of the producer

from contextlib import suppress
from typing import Self

from woodpecker.errors import InvalidRequest
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.client.write.produce_stream import ProduceLane
from woodpecker.streaming.client.write.producer import Producer


def numbered(name: str, partition: int) -> str:
    """Return the name under which a producer of a whole channel writes to one partition."""
    return f"{name}:{partition}"


async def fence_other_form(producer: Producer, name: str, partition: int) -> None:
    """Fence the producer that writes to the same partition under the other form of ``name``.

    ``producer`` must be open already. If two producers fenced first and registered afterwards,
    both could survive.
    """
    registered = producer._session_name
    # Where names are not scoped to channels, this could fence the producer of another channel.
    if producer.session.producer == registered:
        return
    other = numbered(name, partition) if registered == name else name
    # The leader refuses a name that the number makes too long, so nobody writes under it.
    with suppress(InvalidRequest):
        fencer = await Producer(producer._env, producer._lane, producer._info, other).open()
        await fencer.close()


class PartitionProducer(Producer):
    """The producer of a handle to one partition."""

    def __init__(
        self, env: Environment, lane: ProduceLane, layout: Layout, name: str | None,
        queue_max_bytes: int | None = None,
    ) -> None:  # fmt: skip
        super().__init__(env, lane, layout.first, name, queue_max_bytes)
        self._layout = layout

    async def open(self) -> Self:
        """See ``Producer``."""
        if self._session is not None or self.name is None:
            return await super().open()
        await super().open()
        try:
            if await self._layout.may_have_several():
                await fence_other_form(self, self.name, self._layout.first_number)
        except BaseException:
            await self._leave()
            raise
        return self
