"""Writes a store with groups, a named issuer's user and an issuer's keys, and a token for it.

Run it in an empty directory, and pack ``store`` and ``token`` as ``COMMIT.tar.xz``.
"""

import asyncio
from pathlib import Path

from tests.unit.kafka.acl_kit import acl
from tests.unit.streaming.oauth_kit import PODS, Issuer

import woodpecker as wp
from woodpecker.app.streaming import access_of
from woodpecker.streaming.core.access import users
from woodpecker.streaming.metadata.issuers import IssuerRecords
from woodpecker.streaming.metadata.store import StreamRecords


def with_samples(rules):
    rules = users.granted(rules, "Group:@pods/shop", [users.make_grant("read", "orders.*")])
    rules = users.with_acls(rules, [acl("%@pods/interns", "deny all topic orders.cards")])
    return users.with_user(rules, "@pods/shop:billing", grants=[users.make_grant("write", "bills")])


async def write(store):
    issuer = Issuer(settings=PODS)
    async with wp.connect(store) as client:
        await client.create_log("setup")
        await access_of(client).change(with_samples)
        env = client.environment
        records = IssuerRecords(StreamRecords(env.catalog.store, env.runtime), env.runtime)
        async with issuer.authorizer(records=records):
            while await records.load(PODS.name, "") is None:
                await asyncio.sleep(0.1)
    return issuer.token(3600, sub="shop:billing", groups=["shop", "interns"])


if __name__ == "__main__":
    Path("token").write_text(asyncio.run(write(Path("store").resolve())))
