"""Stores the changes that Kafka's clients make to ACLs and passwords."""

from collections.abc import Callable

from woodpecker.errors import WoodpeckerError
from woodpecker.kafka.context import RequestContext
from woodpecker.kafka.wire.errors import Error, KafkaRefusal
from woodpecker.log.rules.store_errors import is_callers_fault
from woodpecker.streaming.core.access.grants import Rules


async def change_rules(context: RequestContext, decide: Callable[[Rules], Rules]) -> Rules:
    """Store what ``decide`` returns, which this member enforces at once. Raises: KafkaRefusal."""
    if context.access is None:
        raise KafkaRefusal(Error.UNSUPPORTED_VERSION, "this broker stores no users")
    try:
        return await context.access.change(decide)
    except WoodpeckerError as error:
        if is_callers_fault(error):
            raise KafkaRefusal(Error.INVALID_REQUEST, str(error)) from error
        text = f"the change may not have been stored, so repeat it: {error}"
        raise KafkaRefusal(Error.REQUEST_TIMED_OUT, text) from error


async def wait_until_known(context: RequestContext) -> None:
    """Free the connection, and wait until the other members enforce a change too.

    Tools read their change back from any broker, and clients give up after one refusal.
    """
    assert context.access is not None
    context.session.free_connection()
    await context.access.wait_until_known()
