"""The records of share groups."""

from woodpecker.streaming.core.batch_meta import StreamColumn
from woodpecker.streaming.core.groups.share import (
    CreateShareGroup,
    DeleteShareGroup,
    SetSharedTopic,
    SetShareSettings,
    SharedTopic,
)

LIMIT = {"share.delivery.count.limit": "3"}
BODIES = [
    SetShareSettings(group="resize", changes={**LIMIT, "share.isolation.level": None}),
    CreateShareGroup(group="resize"),
    SetSharedTopic(
        group="resize", name="a", topic=SharedTopic(vcid=7, partitions=3, applied=LIMIT)
    ),
    SetSharedTopic(group="resize", name="b", topic=None),
    DeleteShareGroup(group="other"),
]
COLUMNS = [StreamColumn(term=2, limit=90, low=5, body=body) for body in BODIES]
