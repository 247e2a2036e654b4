"""Builds record batches with right checksums, whatever else is wrong or extreme about them."""

from woodpecker.streaming.codec.kafka_compression import compressing, crc32c
from woodpecker.streaming.codec.kafka_records import HEAD

FIELDS = {
    "base": 0, "length": 0, "leader_epoch": -1, "magic": 2, "checksum": 0, "attributes": 0,
    "last": 0, "base_ms": 1_000, "newest_ms": 1_000, "producer": -1, "epoch": -1, "sequence": -1,
    "count": 1,
}  # fmt: skip
NONE, GZIP, SNAPPY, LZ4, ZSTD = CODECS = range(5)


def varint(value):
    rest, out = 2 * value if value >= 0 else -2 * value - 1, bytearray()
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*out, rest])


def field(data):
    return varint(-1) if data is None else varint(len(data)) + data


def record(delta, key=b"k", value=b"", *, delta_ms=0, headers=b"\0"):
    return field(b"\0" + varint(delta_ms) + varint(delta) + field(key) + field(value) + headers)


def compressed(codec, plain):
    return b"".join(compressing(codec, plain))


def sealed(body, count, **fields):
    """Return a batch with this body as it is."""
    fields = (
        FIELDS | {"length": HEAD.size - 12 + len(body), "count": count, "last": count - 1} | fields
    )
    fields["checksum"] = crc32c(HEAD.pack(*fields.values())[21:] + body)
    return HEAD.pack(*fields.values()) + body


def batch_of(records, codec=NONE, **fields):
    fields = {"count": len(records), "attributes": codec} | fields
    return sealed(compressed(codec, b"".join(records)), **fields)


def dense(count, codec=GZIP, step=1):
    """Return a valid batch of tiny records. With a ``step``, it has gaps, as after compaction."""
    keys = [b"%d" % number for number in range(100)]
    records = [record(at * step, keys[at % 100]) for at in range(count)]
    return batch_of(records, codec, last=(count - 1) * step, newest_ms=2_000)


def with_many_headers(count, each):
    headers = varint(each) + b"\0\0" * each
    return batch_of([record(at, headers=headers) for at in range(count)], ZSTD, newest_ms=2_000)
