"""Estimates at which offset a channel's last messages begin."""

from woodpecker.streaming.core.tables.archive import Archive


def offset_before(archive: Archive, end: int, count: int) -> int:
    """Return an offset that has about ``count`` messages between it and the offset ``end``.

    Compaction may leave a slice with far fewer messages than offsets. They are taken to be evenly
    spread. The result is 0 or lower if the channel has too few messages.
    """
    left = count - max(0, end - archive.end_offset)
    if left <= 0:
        return end - count
    for number in reversed(range(min(archive.at_offset(end) + 1, len(archive.slices)))):
        one = archive.slices[number]
        upper, span = min(end, one.end_offset), one.end_offset - one.first_offset
        if upper <= one.first_offset:
            continue
        messages = one.messages * (upper - one.first_offset) // span
        if messages >= left:
            return upper + (-left * span // one.messages)
        left -= messages
    return 0
