"""A service with users on virtual time, which each of them reaches natively and as a Kafka client."""

from contextlib import AsyncExitStack, asynccontextmanager

from tests.unit.kafka.service_kit import a_store, service_on

from woodpecker.streaming import standalone
from woodpecker.streaming.auth.authorizer import Principal
from woodpecker.streaming.client.client import StreamingClient
from woodpecker.streaming.core.access import users
from woodpecker.streaming.core.access.grants import MEMBER, Who


class Company:
    """The user None is a holder of the cluster's secret."""

    def __init__(self, service, stack):
        self.service, self.runtime = service, service.runtime
        self.access = service.standalone._member.access
        self._stack, self._clients = stack, {}

    async def grant(self, user, *given):
        """Add a user or grants, each of which is given as ``RIGHT NAMES``."""
        grants = [users.make_grant(*one.split()) for one in given]
        await self.access.change(lambda rules: users.with_user(rules, user, grants=grants))

    def _dialer(self, user):
        return self.service.standalone._network.dialer("test", principal(user))

    async def native(self, user=None):
        if user not in self._clients:
            client = StreamingClient(self._dialer(user), [standalone.NAME], runtime=self.runtime)
            self._clients[user] = await self._stack.enter_async_context(client)
        return self._clients[user]

    async def channel(self, user, name="orders"):
        return await (await self.native(user)).open_channel(name)

    def endpoint(self, user):
        return self._dialer(user).endpoint(standalone.NAME)

    async def call(self, user, request):
        return await self.endpoint(user).call(request)

    def kafka(self, user=None, name="test"):
        client = self.service.connect(name)
        client._connection.session.principal = principal(user)
        return client

    def folds(self):
        return [
            one.serving.sequencer.fold for one in self.service.node.owners.values() if one.serving
        ]


def principal(user):
    if isinstance(user, Who):
        return Principal(who=user)
    return Principal(who=MEMBER, is_inner=True) if user is None else Principal(who=Who(user=user))


@asynccontextmanager
async def company_on(store):
    async with service_on(store) as service, AsyncExitStack() as stack:
        yield Company(service, stack)


@asynccontextmanager
async def a_company():
    async with a_store() as store, company_on(store) as company:
        yield company
