"""Bugs planted in ``transact`` and in conditional writes (see ``tests.kit.sim.mutants``)."""

from typing import Any

from tests.kit.sim.mutants import Patches, mutant
from tests.kit.sim.plan import ACCOUNTS

from woodpecker.errors import Conflict, OutcomeUnknown
from woodpecker.streaming.client.replicas import transacting
from woodpecker.streaming.client.replicas.ordered_reader import OrderedReader
from woodpecker.streaming.client.write.producer import Producer


@mutant("the condition covers the keys that are only read", ACCOUNTS)
def transact_checks_only_its_writes() -> Patches:
    return [(transacting, "_reads_of", lambda _: [])]


@mutant("a function that writes nothing is run on a current state", ACCOUNTS)
def transact_trusts_a_stale_result() -> Patches:
    class Trusting(transacting._Call):
        def __init__(self, *arguments: Any) -> None:
            super().__init__(*arguments)
            self.is_fresh = True

    return [(transacting, "_Call", Trusting)]


@mutant("a write of unknown outcome is not repeated", ACCOUNTS)
def transact_retries_an_unknown_outcome() -> Patches:
    send_if = Producer._send_if

    async def hopeful(*arguments: Any, **options: Any) -> Any:
        try:
            return await send_if(*arguments, **options)
        except OutcomeUnknown as error:
            raise Conflict(str(error)) from error

    return [(Producer, "_send_if", hopeful)]


@mutant("a bookmark passes a cut only with all that precedes the growth", ACCOUNTS)
def bookmark_passes_a_cut_early() -> Patches:
    # A bookmark that knows that it is astride a growth would prove nothing, and so do no harm.
    return [
        (OrderedReader, "_may_pass", lambda *_: True),
        (OrderedReader, "_lags_behind_cut", lambda *_: False),
    ]
