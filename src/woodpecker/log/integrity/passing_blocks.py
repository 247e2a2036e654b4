"""Checks the blocks of a sealed object while its bytes pass by, and so without its index."""

from collections.abc import Callable

from woodpecker.errors import Corrupt
from woodpecker.log.formats.header import HEADER_BYTES, MAGIC, parse_header, verify_digest
from woodpecker.log.formats.sealed import FOOTER_BYTES, parse_footer
from woodpecker.log.integrity.large_objects import PART_BYTES, Check


def checking_blocks(is_needed: Callable[[int, int], bool], where: str) -> Check:
    """Check a sealed object, padded or not.

    Args:
        is_needed: is given the first and the end seq of a damaged block, and says if that matters.
    """
    count = 0
    head = bytes((yield HEADER_BYTES))
    while head.startswith(MAGIC):
        header = parse_header(head, where=where)
        block = head + (yield header.size_bytes - HEADER_BYTES)
        if not verify_digest(memoryview(block)) and is_needed(header.base_seq, header.end_seq):
            text = f"the block of seqs {header.base_seq} to {header.end_seq - 1} fails its checksum"
            raise Corrupt(f"{where}: {text}", where=where)
        count, head = count + 1, b""
        # Padding consists of zeros, with which no header begins.
        while len(head) < HEADER_BYTES and (more := (yield HEADER_BYTES - len(head))):
            head = (head + more).lstrip(b"\0")
    while part := (yield PART_BYTES):
        head = (head + part)[-FOOTER_BYTES:]
    if parse_footer(head, where=where).block_count != count:
        raise Corrupt(f"{where}: the header of block {count} is damaged", where=where)
