"""Decides whether a promoted partition may become a mirror again.

- [C285] It may if it still ends where it was promoted, and no transaction is open in it. The log
  orders that record among the producers' batches, so a batch is either written first and prevents
  it, or is refused.
"""

from woodpecker.streaming.core.batch_meta import Revert
from woodpecker.streaming.core.fold import Fold
from woodpecker.streaming.core.refusals import ErrorCode, Refusal
from woodpecker.streaming.core.write.admission import absent


def judge_revert(fold: Fold, vcid: int) -> Revert | Refusal | None:
    """Return the record to write, or None if the partition is a mirror already [C285]."""
    if vcid not in fold.vchannels:
        return absent(fold, vcid)
    if vcid in fold.mirrors:
        return None
    name, end = fold.vchannels[vcid].name, fold.offsets[vcid].next
    # A partition that was added after the promotion has copied nothing.
    if end != fold.promotions.get(vcid, 0):
        text = f"{name!r} was written to after its promotion"
    elif vcid in fold.finished:
        text = f"{name!r} is finished"
    # Unlike Kafka's, the transaction of a native producer takes no offset until it commits.
    elif any(txn.vcid == vcid for txn in fold.open.values()):
        text = f"a transaction is open in {name!r}"
    else:
        return Revert()
    return Refusal(kind=ErrorCode.CONDITION, message=text, actual=end)
