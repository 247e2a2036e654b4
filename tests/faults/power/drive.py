"""A drive with a volatile write cache, as a program: ``drive.py DIRECTORY LOSS SEED NAMESPACE``.

It serves the file ``medium`` through FUSE as the file ``drive``. A loop device on top of that turns
each flush into an fsync, so the program knows which writes a real drive might not have stored yet.

A number in the pipe ``switch`` cuts the power: 0 at once, and N just before the Nth flush from now
that has something to store. The program then prints a line and answers every request with EIO.
When it is unmounted, it takes back the cached writes as ``LOSS`` says, and prints how many sectors
that has changed.
"""

import ctypes
import errno
import os
import random
import select
import stat
import struct
import sys
from contextlib import suppress
from pathlib import Path

SECTOR_BYTES, REQUEST_BYTES = 512, 1 << 20
# For each kind of loss, a cached write draws one of these chances that a sector of it is lost.
LOSSES = {"torn": (0.0, 0.5, 0.5, 1.0), "lost": (1.0,), "kept": (0.0,)}

# The numbers and layouts are those of <linux/fuse.h>, at version 7.31 of the protocol.
GETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, FLUSH, INIT = 3, 14, 15, 16, 18, 20, 25, 26
FORGET, INTERRUPT, BATCH_FORGET = 2, 36, 42
BIG_WRITES, MAX_PAGES, DIRECT_IO = 1 << 5, 1 << 22, 1
IN_HEADER, OUT_HEADER = struct.Struct("<4xIQ24x"), struct.Struct("<IiQ")
TRANSFER = struct.Struct("<8xQI20x")


class Drive:
    """Writes go to the medium at once, and what they replace is kept until the next flush."""

    def __init__(self, medium):
        self._medium = os.open(medium, os.O_RDWR)
        self._replaced = []
        self._flushes_left = None
        self._has_power = True

    def cut_power(self, flushes=0):
        if flushes:
            self._flushes_left = flushes
        elif self._has_power:
            self._has_power = False
            print("off", flush=True)

    def answer(self, operation, body):
        """Return the body of the reply to a request. Raises: OSError, whose number is the reply."""
        if operation == FSYNC and self._replaced and self._flushes_left is not None:
            self._flushes_left -= 1
            if not self._flushes_left:
                self.cut_power()
        if operation not in (READ, WRITE, FSYNC):
            return self._describe(operation)
        if not self._has_power:
            raise OSError(errno.EIO, "the drive has no power")
        if operation == FSYNC:
            self._replaced.clear()
            return b""
        offset, size = TRANSFER.unpack_from(body)
        stored = os.pread(self._medium, size, offset)
        if operation == READ:
            return stored
        self._replaced.append((offset, stored))
        return struct.pack("<I4x", os.pwrite(self._medium, body[TRANSFER.size :], offset))

    def _describe(self, operation):
        if operation == INIT:
            flags, pages = BIG_WRITES | MAX_PAGES, REQUEST_BYTES // 4096
            return struct.pack("<II4xI4xI4xH34x", 7, 31, flags, REQUEST_BYTES, pages)
        if operation == GETATTR:
            size, mode = os.fstat(self._medium).st_size, stat.S_IFREG | 0o600
            return struct.pack("<Q8xQQ44xII20x", 86_400, 1, size, mode, 1)
        if operation == OPEN:
            return struct.pack("<8xI4x", DIRECT_IO)
        if operation in (FLUSH, RELEASE):
            return b""
        raise OSError(errno.ENOSYS, "a drive does not do that")

    def lose_cache(self, chances, rng):
        """Undo from the newest write on, so that a sector can end up in any of its versions."""
        changed = 0
        for offset, old in reversed(self._replaced):
            chance = rng.choice(chances)
            for start in range(0, len(old), SECTOR_BYTES):
                if rng.random() < chance:
                    sector = old[start : start + SECTOR_BYTES]
                    changed += sector != os.pread(self._medium, len(sector), offset + start)
                    os.pwrite(self._medium, sector, offset + start)
        return changed


def mount(path, outer_namespace):
    libc, fuse = ctypes.CDLL(None, use_errno=True), os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={fuse},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
    # The last process in a mount namespace unmounts its file systems as it exits. If that were
    # this one, it would wait for its own replies, so it returns to the namespace of the test.
    if libc.mount(b"drive", bytes(path), b"fuse", 0, options.encode()) or libc.setns(
        outer_namespace, 0
    ):
        raise OSError(ctypes.get_errno(), f"{path} cannot be mounted")
    return fuse


def serve(drive, fuse, switch):
    """Answer requests until the drive is unmounted."""
    while True:
        if switch in select.select([fuse, switch], [], [])[0]:
            for flushes in os.read(switch, 4096).split():
                drive.cut_power(int(flushes))
            continue
        try:
            request = memoryview(os.read(fuse, 2 * REQUEST_BYTES))
        except OSError as error:
            if error.errno == errno.ENODEV:
                return
            raise
        operation, number = IN_HEADER.unpack_from(request)
        if operation in (FORGET, INTERRUPT, BATCH_FORGET):
            continue
        try:
            code, body = 0, drive.answer(operation, request[IN_HEADER.size :])
        except OSError as error:
            code, body = -error.errno, b""
        # The kernel forgets a request whose process was killed.
        with suppress(FileNotFoundError):
            os.writev(fuse, [OUT_HEADER.pack(OUT_HEADER.size + len(body), code, number), body])


def main(directory, loss, seed, outer_namespace):
    drive = Drive(Path(directory, "medium"))
    switch = os.open(Path(directory, "switch"), os.O_RDWR)
    fuse = mount(Path(directory, "drive"), int(outer_namespace))
    print("on", flush=True)
    serve(drive, fuse, switch)
    print(drive.lose_cache(LOSSES[loss], random.Random(seed)), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
