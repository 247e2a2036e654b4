"""The identity and the file names of the buffer directory that holds ``file`` segments.

    <directory>/buffer-id                          random, made once
    <directory>/host-id                            only where the machine has no id of its own
    <directory>/<log id>/<segment>-<token>.seg     blocks, each on its own 4 KiB unit
    <directory>/<log id>/<segment>-<token>.side    the side file
    <directory>/<log id>/<segment>-spare.seg       kept for reuse (``spares.py``)

The token (of the writer that opened the segment) is part of the name because two openers may
prepare the same segment number. The slower one must never open or replace the other's file.
"""

import hashlib
import os
from pathlib import Path

from woodpecker.base.host.directories import make_directory, sync_directory
from woodpecker.base.host.filesystems import LOCAL_FILE_SYSTEMS, SHARED_FILE_SYSTEMS, file_system_of
from woodpecker.base.host.machine import boot_id
from woodpecker.base.host.permissions import FILE_MODE, fit_in
from woodpecker.base.host.syncs import sync_file
from woodpecker.base.runtime.runtime import Runtime
from woodpecker.errors import InvalidRequest, NotFound, Unavailable
from woodpecker.log.rules.manifest import FileLocation, Segment

_MACHINE_ID = Path("/etc/machine-id")


class BufferDirectory:
    """One buffer directory. Everything here blocks: call it from a thread.

    Args:
        has_metadata_beside: the store's metadata is always moved or copied with the directory.
    """

    def __init__(
        self, path: Path, runtime: Runtime, *, read_only: bool, has_metadata_beside: bool = False
    ) -> None:
        self.path = path
        self._runtime = runtime
        self._read_only = read_only
        self._has_metadata_beside = has_metadata_beside
        self._location: FileLocation | None = None

    def location(self) -> FileLocation:
        """Return the ids of the host, the boot and the directory, creating them on first use.

        Raises: OSError. NotFound: the directory is missing, and access is read-only.
        """
        if self._location is None:
            if self._read_only:
                if not self.path.is_dir():
                    raise NotFound(f"buffer directory {self.path} is not there")
            else:
                make_directory(self.path)
            self._location = FileLocation(
                host=self._host_id(), boot=boot_id(), buffer=self._stored_id("buffer-id")
            )
        return self._location

    def data_path(self, log_id: str, segment: Segment) -> Path:
        return self.path / log_id / f"{segment.id:012d}-{segment.token}.seg"

    def side_path(self, log_id: str, segment: Segment) -> Path:
        return self.path / log_id / f"{segment.id:012d}-{segment.token}.side"

    def find(self, log_id: str, segment: Segment, *, is_given_up: bool = False) -> Path:
        """Return the path of a segment's data file, which may have been written on another machine.

        Args:
            is_given_up: an operator has confirmed that no other machine writes the file, and
                accepts its loss.
        Raises:
            Unavailable: the file is on another machine, or may still be written there. In that case
                this is an old copy, which does not end where the log does.
            OSError, NotFound.
        """
        path, location, here = self.data_path(log_id, segment), segment.place, self.location()
        if location is None:  # prepared, but never opened
            return path
        is_same_machine = location.host == here.host or location.boot == here.boot
        if location.buffer == here.buffer and (is_same_machine or self._has_metadata_beside):
            return path
        if not path.exists() and not is_given_up:
            raise Unavailable(
                f"{path} is not here: it was written on host {location.host}, in buffer directory "
                f"{location.buffer}; this is host {here.host}, directory {here.buffer}. Connect with the "
                "buffer directory it was written to, or bring that disk back. If it is lost for good, "
                "`woodpecker log recover NAME --accept-loss` gives up the end of the log"
            )
        if segment.end is None and not (
            is_same_machine or self._has_metadata_beside or is_given_up
        ):
            raise Unavailable(
                f"{path} was written on host {location.host}, where its writer may still be running; this is host "
                f"{here.host}. If that machine is off and this is its disk, `woodpecker log recover NAME "
                "--accept-loss` takes the log over with all that is in the file"
            )
        return path

    def check_can_fence(self) -> None:
        """Raise Unavailable if a writer on the file server would not notice a takeover from here."""
        if (kind := file_system_of(self.path)) in SHARED_FILE_SYSTEMS:
            raise Unavailable(
                f"the log has an open segment of mode 'file' in {self.path}, whose writer cannot be fenced "
                f"through a network file system ({kind}): run `woodpecker log recover NAME` on the machine "
                "that has this directory on its own disk. If that writer has certainly stopped, "
                "`woodpecker log recover NAME --accept-loss` takes the log over here with all that is in the file"
            )

    def check_file_system(self) -> str:
        """Return the file system's type.

        Raises: InvalidRequest: it cannot hold ``file`` segments.
        """
        kind = file_system_of(self.path)
        if kind not in LOCAL_FILE_SYSTEMS:
            raise InvalidRequest(
                f"{self.path} is on a file system of type {kind}: logs of mode 'file' need a local one "
                f"({', '.join(sorted(LOCAL_FILE_SYSTEMS))}); use mode='object' there"
            )
        return kind

    def _host_id(self) -> str:
        try:
            machine = _MACHINE_ID.read_text().strip()
        except OSError:
            machine = ""
        if not machine:
            if self._read_only and not (self.path / "host-id").exists():
                # The directory was written on a machine that has an id, so not on this one.
                return "unknown"
            return self._stored_id("host-id")
        # Hash the machine id, because machine-id(5) says that it must not leave the machine.
        return hashlib.sha256(b"woodpecker host " + machine.encode()).hexdigest()[:32]

    def _stored_id(self, name: str) -> str:
        """Read or create an id file in the directory. The first process to link the file wins."""
        path = self.path / name
        try:
            return path.read_text().strip()
        except FileNotFoundError:
            if self._read_only:
                raise NotFound(
                    f"{self.path} is not a buffer directory: {name} is missing"
                ) from None
        fresh = self.path / f"{name}.{self._runtime.token()}"
        fd = os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE)
        fit_in(fd, self.path)
        try:
            os.write(fd, self._runtime.token().encode() + b"\n")
            sync_file(fd)
        finally:
            os.close(fd)
        try:
            os.link(fresh, path)
        except FileExistsError:
            pass  # another process was faster, so use its id
        finally:
            fresh.unlink()
        sync_directory(self.path)
        return path.read_text().strip()
