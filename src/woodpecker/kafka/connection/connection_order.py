"""Keeps transactional producers from going back to an older connection [C72]."""

from collections import OrderedDict
from hashlib import blake2b

from woodpecker.streaming.core.txn.coordinator import Holder, is_abandoned

KEPT_MAX = 200_000


class ConnectionOrder:
    """Remembers the newest connection of each producer, for all connections of one server.

    The transaction coordinator and each group coordinator count separately, because a client may
    keep one connection for each of them to the same broker.
    """

    def __init__(self) -> None:
        self._newest = OrderedDict[bytes, tuple[int, int, int]]()

    def admit(self, who: Holder, connection: int, group: str = "") -> bool:
        """Return whether a request may be carried out, and if so, remember its connection."""
        # KafkaRefusal requests are remembered too, and their names could take gigabytes.
        names = f"{len(group)} {group}{who.transactional_id}"
        key = blake2b(names.encode(), digest_size=16).digest()
        newest = self._newest.get(key)
        if is_abandoned(newest, who, connection):
            return False
        # A producer that was fenced must not erase what is known about its successor.
        if newest is None or newest[0] != who.producer or newest[1] <= who.epoch:
            self._newest[key] = who.producer, who.epoch, connection
            self._newest.move_to_end(key)
            if len(self._newest) > KEPT_MAX:
                self._newest.popitem(last=False)
        return True
