"""Watches the disk of a leader's directory, and has space freed early while it is short."""

import asyncio
from collections.abc import Callable

from woodpecker.log.upkeep.space import LogSpace
from woodpecker.streaming.node.archive.figures import COUNT_EVERY_MS
from woodpecker.streaming.node.leader import PchannelLeader

# A log that nobody writes to looks less often, and so does one with very many active channels.
IDLE_LOOK_MS = 1_000.0
CHANNELS_A_MS = 2


class DiskWatch:
    """Runs for one leader, once its log is in a directory.

    Args:
        unneeded: returns the seq below which nobody needs the log.
        hurry: starts whatever the leader's room makes due.
    """

    def __init__(
        self, leader: PchannelLeader, unneeded: Callable[[], int], hurry: Callable[[], None]
    ) -> None:
        self._leader = leader
        self._unneeded = unneeded
        self._hurry = hurry
        self._has_swept = self._was_tight = False
        self._counted_ms = float("-inf")
        self._wakeup = asyncio.Event()

    def wake_if_on_disk(self) -> None:
        """Begin to watch if the log is in a directory. It may move to one at any time."""
        if self._leader.disk.directory:
            self._wakeup.set()

    async def run(self) -> None:
        """Watch until cancelled."""
        leader, disk = self._leader, self._leader.disk
        seen_seq = 0
        while True:
            if not disk.directory:
                self._wakeup.clear()
                await self._wakeup.wait()
            while disk.directory or disk.space is not None:
                await self._look()
                look_ms = disk.room.look_ms
                if seen_seq == leader.sequencer.fold.next_seq:
                    look_ms = max(look_ms, IDLE_LOOK_MS)
                seen_seq = leader.sequencer.fold.next_seq
                channels = len(leader.sequencer.fold.uncopied)
                await leader.runtime.sleep_ms(max(look_ms, channels / CHANNELS_A_MS))

    async def _look(self) -> None:
        leader, disk, now_ms = self._leader, self._leader.disk, self._leader.runtime.monotonic_ms()
        if disk.room.is_short or disk.space is None:
            leader.archive.figures.count(every_ms=0)
        disk.is_written = bool(leader.counts.messages_s)
        await disk.look()
        self._refuse_if_full()
        # Otherwise only the next message ends the report, and its channel may be gone.
        if self._was_tight and not disk.room.is_tight:
            leader.sequencer.refused = ""
        self._was_tight = disk.room.is_tight
        if now_ms >= self._counted_ms + (IDLE_LOOK_MS if disk.room.is_short else COUNT_EVERY_MS):
            self._counted_ms = now_ms
            disk.count(self._unneeded())
        if not disk.room.is_short:
            return
        if leader.sequencer.has_refused_record:
            leader.sequencer.has_refused_record = False
            await disk.make_room_for_records()
        if disk.layout.open_bytes >= disk.room.step_bytes:
            leader.writer.roll()
        # A crash may have left segments behind, for which the usual sweep would come too late.
        if disk.room.is_tight and not self._has_swept:
            self._has_swept = True
            LogSpace(leader.writer).request_sweep()
        self._hurry()

    def _refuse_if_full(self) -> None:
        """Refuse messages, but no records, while the disk has no usable space."""
        disk, sequencer = self._leader.disk, self._leader.sequencer
        if not (disk.room.is_full and disk.space):
            sequencer.no_room = ""
            return
        sequencer.no_room = (
            f"no room in {disk.directory}: the {disk.space.free_bytes >> 20} MiB that are left on "
            "its disk are needed to free space; lower a retention, delete a channel or enlarge the "
            "disk, and send again"
        )
