"""With one issuer, no combination of claims admits anybody but a stored user."""

import asyncio
import itertools
import json

from joserfc import jwk, jws

from woodpecker import config
from woodpecker.base.security.keyring import Keyring
from woodpecker.cli.cluster.stream_serve import settings_of
from woodpecker.streaming.auth.authorizer import Authorizer
from woodpecker.streaming.auth.verifier import TokenVerifier
from woodpecker.streaming.core.access.acls import Acl, Operation, Resource
from woodpecker.streaming.core.access.grants import Grant, Right, Rules, User
from woodpecker.streaming.core.refusals import Refused
from woodpecker.testing import virtual

ISSUER, KEY = "https://issuer.invalid", jwk.ECKey.generate_key("P-256", {"kid": "key"})
STORED = ("ann", "a:b", "pods/ann", "Group:staff")
RULES = Rules(
    users={name: User(name=name, grants=(Grant(right=Right.READ, names="a*"),)) for name in STORED}
    | {"bob": User(name="bob")},
    demands_secret=True,
    acls=(
        Acl(Resource.TOPIC, "b", False, "*", Operation.WRITE),
        Acl(Resource.TOPIC, "*", False, "eve", Operation.ALL),
        Acl(Resource.TOPIC, "a", False, "Group:staff", Operation.ALL, True),
    ),
)
NAMES = (
    *STORED,
    "bob",
    "eve",
    "a",
    "-x",
    "@pods/ann",
    "%staff",
    "*",
    "_cluster",
    "",
    None,
    ["ann"],
)
CHANGES = (
    {},
    {"groups": ["staff"], "roles": "staff"},
    {"groups": 7, "_claim_names": {"groups": "src1"}},
    {"user": {"name": "ann"}, "azp": "ann"},
    {"aud": ["other", "kafka"]},
    {"aud": None, "client_id": "kafka"},
    {"aud": "other"},
    {"iss": ISSUER + "/"},
    {"iss": [ISSUER]},
    {"exp": 1},
    {"nbf": 1 << 40},
)


async def decisions(store, claim, rules):
    flags = {
        "oauth_issuer": ISSUER,
        "oauth_audience": "woodpecker,kafka",
        "oauth_user_claim": claim,
    }
    flags = {f"streaming.{name}": value for name, value in flags.items()} | {"store": store}
    settings = settings_of(config.load(flags, {}), coordinator=True, node=False).oauth
    runtime, registry = virtual.VirtualRuntime(), jws.JWSRegistry(algorithms=["ES256"])
    verifier = TokenVerifier(settings, runtime, lambda *_: asyncio.sleep(0, [KEY.as_dict(False)]))
    verifier.start()
    authorizer, found = Authorizer(Keyring(), runtime, rules, verifier), {}
    for name, changes in itertools.product(NAMES, CHANGES):
        claims = {
            "iss": ISSUER,
            "aud": "woodpecker",
            "exp": 1 << 35,
            claim or "sub": name,
        } | changes
        text = json.dumps({key: value for key, value in claims.items() if value is not None})
        token = jws.serialize_compact({"alg": "ES256", "kid": "key"}, text, KEY, registry=registry)
        try:
            caller = await authorizer.oauth(token)
            found[f"{claim} {len(rules.users)} {text}"] = caller.who.user
        except Refused:
            found[f"{claim} {len(rules.users)} {text}"] = None
    await verifier.close()
    return found


def test_only_stored_users_are_admitted(tmp_path):
    everything = {}
    for claim in (None, "email", "user.name", "https://a.invalid/user,name", "/user"):
        for rules in (RULES, Rules()):
            everything |= virtual.run(decisions(str(tmp_path / "store"), claim, rules))
    assert {user for user in everything.values() if user} == {*STORED, "bob"}
