"""The snapshot of channel records and the defaults of topics, which feature level 5 adds."""

from __future__ import annotations

from woodpecker.streaming.core.records import (
    CatalogHead,
    CatalogPage,
    Life,
    TopicDefaults,
    VchannelRecord,
)

CATALOG_HEAD = CatalogHead(
    epoch=3, writes=9, pages=((1, "0123456789ab"), (0, "")), pending=("new",), is_checked=True
)
CATALOG_PAGE = CatalogPage(
    token="0123456789ab",
    channels=(VchannelRecord(name="orders", vcid=4, pchannel="p1", state=Life.ACTIVE),),
    large=("wide",),
)
TOPIC_DEFAULTS = TopicDefaults(retention_ms=604_800_000)
