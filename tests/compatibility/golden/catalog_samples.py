"""The snapshot of channel records, the defaults of topics, and the records of backups and restores."""

from woodpecker.log.formats.records import RestoreRecord
from woodpecker.streaming.core.backup.adoption import RestoredLog, Stage
from woodpecker.streaming.core.backup.cut import CutRecord, CutState
from woodpecker.streaming.core.records import (
    CatalogHead,
    CatalogPage,
    ErasureRecord,
    Floors,
    Life,
    PchannelRecord,
    TopicDefaults,
    VchannelRecord,
)

CATALOG_HEAD = CatalogHead(
    epoch=3, writes=9, pages=((1, "0123456789ab"), (0, "")), pending=("new",), is_checked=True
)
# These two belong to feature level 12.
SWEEPING_HEAD = CatalogHead(
    epoch=3,
    writes=10,
    pages=(),
    pending=("new",),
    is_checked=True,
    intents=(VchannelRecord(name="new", vcid=9, pchannel="p1", state=Life.CREATING),),
    is_swept=True,
    floors=Floors(vcid=7, epoch=4),
    removing=("old",),
)
TOMBSTONE = VchannelRecord(
    name="old", vcid=7, pchannel="p0", state=Life.DELETED, deletion="r2", deleted_ms=1_000
)
CATALOG_PAGE = CatalogPage(
    token="0123456789ab",
    channels=(VchannelRecord(name="orders", vcid=4, pchannel="p1", state=Life.ACTIVE),),
    large=("wide",),
)
RECREATED_VCHANNEL = VchannelRecord(
    name="orders", vcid=7, pchannel="p0", state=Life.ACTIVE, deletion="r2", epoch=5, first_epoch=6
)
PINNED_PCHANNEL = PchannelRecord(
    name="p20000", log="stream.p20000", log_id="a" * 32, term=3, mode="quorum"
)
ERASURE = ErasureRecord(asked=7, done=5, since_us=1_700_000_000_000_000)
TOPIC_DEFAULTS = TopicDefaults(retention_ms=604_800_000)
CUT = CutRecord(
    state=CutState.DONE,
    token="7" * 32,
    epoch=3,
    ends={"p0": 12, "p1": 5},
    earlier={"stream/vc/new": None, "stream/counters": b"{}"},
)
RESTORE = RestoreRecord(is_finished=False)
# This one belongs to feature level 7.
RESTORED_LOG = RestoredLog(
    channel="orders", vcid=9, log_id="b" * 32, term=4, started_ms=1_000, stage=Stage.ADOPTED
)
