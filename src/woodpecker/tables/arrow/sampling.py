"""Chooses and reads the payloads from which a schema is inferred."""

import sys
from contextlib import aclosing

from woodpecker.tables.arrow.decoding import Decoder, JsonDecoder
from woodpecker.tables.arrow.inference import Fields, Inference
from woodpecker.tables.arrow.payloads import INFER_ROWS, Form
from woodpecker.tables.arrow.rows import BATCH_ROWS, DECODED_ROWS, Source


async def infer(source: Source, form: Form, decoder: Decoder, limit: int | None) -> Fields:
    """Infer the fields of a table, of which at most ``limit`` rows will be read."""
    sample = _Sample(source, decoder, Inference(by_majority=form.errors == "null"))
    if form.infer_rows != "all":
        await sample.take_evenly(form.infer_rows or INFER_ROWS)
    # Payloads that disagree within the sample are likely to disagree with it later.
    if form.infer_rows == "all" or (form.may_infer_from_all and sample.inference.is_irregular()):
        await sample.take_in_order(sys.maxsize if limit is None else limit)
    return sample.inference.fields()


class _Sample:
    """Passes payloads to an inference, each at most once."""

    def __init__(self, source: Source, decoder: Decoder, inference: Inference) -> None:
        self.inference = inference
        self._source = source
        self._decoder = decoder
        # This counts the payloads that were taken from each partition that may have more.
        self._taken = dict.fromkeys(range(source.partitions), 0)

    async def take_evenly(self, count: int) -> None:
        """Take an equal share from each partition. Short partitions leave theirs to the others."""
        share = -(-count // self._source.partitions)
        for partition in list(self._taken):
            count -= await self._take(partition, share)
        await self.take_in_order(count)

    async def take_in_order(self, count: int) -> None:
        """Take ``count`` more payloads, from one partition after the other."""
        for partition in list(self._taken):
            if count > 0:
                count -= await self._take(partition, count)

    async def _take(self, partition: int, count: int) -> int:
        skip, left = self._taken[partition], count
        async with aclosing(self._source.read(partition, min(skip + count, BATCH_ROWS))) as found:
            async for rows in found:
                payloads = rows.payloads.drop_null()
                new = payloads[skip:][:left]
                skip, left = max(0, skip - len(payloads)), left - len(new)
                for first in range(0, len(new), DECODED_ROWS):
                    await self._add(new.slice(first, DECODED_ROWS).to_pylist())
                if not left:
                    self._taken[partition] += count
                    return count
        del self._taken[partition]
        return count - left

    async def _add(self, payloads: list[bytes | None]) -> None:
        if isinstance(self._decoder, JsonDecoder):
            payloads = self.inference.unfamiliar(payloads)
        self.inference.add((await self._decoder.decode(payloads)).values)
