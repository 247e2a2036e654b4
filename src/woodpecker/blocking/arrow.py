"""What ``to_arrow`` returns in the blocking API. Importing this module does not import pyarrow."""

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Concatenate

from woodpecker.base.runtime.portal import Portal
from woodpecker.blocking.facade import Facade, Shown
from woodpecker.blocking.iterators import Pump, Walk

if TYPE_CHECKING:
    import pyarrow as pa

    from woodpecker.tables.arrow import stream


class ArrowStream(Shown):
    """A range of a log or a channel as Arrow record batches, which any Arrow consumer takes.

    Its end and its schema are fixed. Every iteration and every consumer reads the range afresh, in
    any thread, for as long as the client is open. It holds no resources between reads.
    """

    def __init__(self, inner: stream.ArrowStream, portal: Portal) -> None:
        self._inner = portal.call(inner.open())
        self._portal = portal

    @property
    def schema(self) -> pa.Schema:
        """The columns of every batch."""
        return self._inner.schema

    def batches(self, limit: int | None = None) -> Walk[pa.RecordBatch]:
        """Read the range from its start, one partition after the other, up to ``limit`` rows."""
        return Walk(Pump(self._inner.batches(limit)), self._portal)

    def __iter__(self) -> Walk[pa.RecordBatch]:
        return self.batches()

    def read_all(self) -> pa.Table:
        """Read the whole range into memory."""
        return self._portal.call(self._inner.read_all())

    def __arrow_c_schema__(self) -> object:
        return self.schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._inner.export(self.batches(), requested_schema)


def mirror_stream[A, **P](
    method: Callable[Concatenate[A, P], stream.ArrowStream],
) -> Callable[Concatenate[Facade[A], P], ArrowStream]:
    """Return the blocking form of a ``to_arrow`` method."""

    def call(self: Facade[A], /, *args: P.args, **kwargs: P.kwargs) -> ArrowStream:
        return ArrowStream(method(self._inner, *args, **kwargs), self._portal)

    functools.update_wrapper(call, method)
    return call
