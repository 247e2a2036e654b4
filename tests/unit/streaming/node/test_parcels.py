"""A parcel is cut behind the last message that the consumer's credit pays for."""

from woodpecker.streaming.frames import Messages
from woodpecker.streaming.node.read.outgoing_batches import OutgoingBatch, cost_of


def test_every_credit_cuts_where_the_next_message_would_not_fit():
    messages = Messages(
        payloads=[b"", b"x" * 50, b"y"],
        keys=[b"key", b"", b"k"],
        properties=[(), ((b"name", b"value"),), ((b"a", b""), (b"b", b""))],
    )
    whole = cost_of(messages)
    outgoing = OutgoingBatch(
        seqs=range(3),
        indexes=(),
        ticks=range(3),
        messages=messages,
        cost_bytes=whole,
        low=0,
        term=1,
    )
    for credit in range(-1, whole):
        head, rest = outgoing.split(credit)
        paid = 0 if head is None else cost_of(head.messages)
        assert paid <= max(credit, 0) < paid + cost_of(rest.first()[0].messages)
        assert rest.cost_bytes == cost_of(rest.messages) == whole - paid
    assert outgoing.split(whole) == (outgoing, None)
