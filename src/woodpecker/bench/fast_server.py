"""localbucket, the quickest S3 server that pip installs, with deletion of several objects added.

Run as ``python -m woodpecker.bench.fast_server DIRECTORY --port PORT``. Objects are files, nothing is
synced, conditions of overwriting are ignored: good for measuring clients, for nothing else.
"""

import socketserver
from http import HTTPStatus
from pathlib import Path
from xml.etree import ElementTree as ET
from xml.sax.saxutils import escape

import localbucket


class Handler(localbucket.S3Handler):  # type: ignore[misc]  # it comes without types
    """Adds ``POST /bucket?delete``, and makes listings cheap."""

    disable_nagle_algorithm = True  # else a body waits up to 40 ms for the ACK of its headers

    def _post_request(self, bucket: str, key: str) -> None:
        if key or "delete" not in self.query:
            super()._post_request(bucket, key)
            return
        root = self._bucket_dir(bucket).resolve()
        keys = [
            element.text
            for element in ET.fromstring(self._read_body()).iter()  # noqa: S314  our own client's
            if element.tag.rpartition("}")[2] == "Key" and element.text
        ]
        for name in keys:
            (root / name).unlink(missing_ok=True)
        deleted = "".join(f"<Deleted><Key>{escape(name)}</Key></Deleted>" for name in keys)
        body = f"<DeleteResult>{deleted}</DeleteResult>".encode()
        self._send(HTTPStatus.OK, body, {"Content-Type": "application/xml"})

    def _list_entries(
        self, bucket_dir: Path, prefix: str, delimiter: str, marker: str, *paging: object
    ) -> tuple[list[tuple[str, Path]], list[str], bool, str]:
        """Walk only the prefix's folder. The original walks the whole bucket for every listing."""
        folder = prefix[: prefix.rfind("/") + 1]
        is_plain = {"", ".", ".."}.isdisjoint(folder.split("/")[:-1])
        if not is_plain or (marker and not marker.startswith(folder)):
            folder = ""
        objects, groups, is_truncated, last = super()._list_entries(
            bucket_dir / folder, prefix[len(folder) :], delimiter, marker[len(folder) :], *paging
        )
        return (
            [(folder + key, path) for key, path in objects],
            [folder + group for group in groups],
            is_truncated,
            # Its first two characters say whether it is a key or a common prefix.
            last and last[:2] + folder + last[2:],
        )

    def log_request(self, code: object = "-", size: object = "-") -> None:
        """A line for each request would cost more than the request."""


if __name__ == "__main__":
    localbucket.S3Handler = Handler
    # With the default of 5, the connections of a wide window wait a second for their SYN to be repeated.
    socketserver.TCPServer.request_queue_size = 1024
    localbucket.main()
