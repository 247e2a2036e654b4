"""The records of groups that use Kafka's consumer protocol."""

from woodpecker.streaming.core.batch_meta import StreamColumn
from woodpecker.streaming.core.groups.members import GroupMember, RemoveMember, SetMember

MEMBER = GroupMember(
    id="J8kzYg",
    instance="mailer-1",
    client="mailer",
    host="10.0.0.7",
    rack="zone-a",
    rebalance_timeout_ms=300_000,
    assignor="range",
    epoch=9,
    previous_epoch=7,
    oldest_epoch=4,
    pattern="bills\\..*",
    names=("orders",),
    topics=(("bills.eu", 12, 1), ("orders", 3, 4)),
    assigned=((3, 0), (12, 0)),
    revoking=((3, 1),),
)
SET_MEMBER = StreamColumn(
    term=2, limit=90, low=5, body=SetMember(group="mailer", member=MEMBER, part=1, parts=2)
)
REMOVE_MEMBER = StreamColumn(
    term=2, limit=90, low=6, body=RemoveMember(group="mailer", member=MEMBER.id)
)
