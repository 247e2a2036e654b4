"""A key or a grant works as soon as the call that made it has returned."""

from tests.unit.kafka.service_kit import a_service, a_store

from woodpecker.app.streaming import access_of
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.permissions import Action
from woodpecker.streaming.metadata.access import AccessRecords
from woodpecker.testing.virtual import on_virtual_time


@on_virtual_time
async def test_a_running_member_knows_a_new_user_and_a_new_grant():
    async with a_service() as service:
        access, authorizer = (
            AccessRecords(service.records, service.runtime),
            service.context.authorizer,
        )
        ann = authorizer.plain(*(await access.add_key("ann", with_key=True)).split(":"))
        assert authorizer.refusal(Action.READ, "orders", ann) is not None
        grants = [users.make_grant("read", "orders")]
        await access.change(lambda before: users.granted(before, "ann", grants))
        await access.wait_until_known()
        assert authorizer.refusal(Action.READ, "orders", ann) is None


@on_virtual_time
async def test_nobody_waits_for_a_service_that_does_not_run():
    async with a_store() as store:
        runtime = store.environment.runtime
        began_ms = runtime.monotonic_ms()
        await access_of(store).add_key("ann", with_key=True)
        assert runtime.monotonic_ms() == began_ms
