"""Access rules with ACLs and a password, which feature level 5 adds, and with level 6's quota."""

from woodpecker.base.security.scram import StoredKey
from woodpecker.streaming.core.access.acls import Acl, Operation, Resource
from woodpecker.streaming.core.access.grants import Grant, Password, Quota, Right, Rules, User
from woodpecker.streaming.core.access.tokens import KeptKeys

_KEY = StoredKey(stored=b"s" * 32, server=b"v" * 32)
_PASSWORD = Password(mechanism="SCRAM-SHA-256", salt=b"salt", iterations=8192, key=_KEY)
ACCESS_RULES = Rules(
    users={"ann": User(name="ann", passwords=(_PASSWORD,))},
    demands_secret=True,
    acls=(
        Acl(Resource.TOPIC, "pay.", True, "ann", Operation.DESCRIBE_CONFIGS),
        Acl(Resource.TRANSACTIONAL_ID, "*", False, "*", Operation.ALL, True, "192.0.2.1"),
    ),
)
READ_QUOTA_RULES = Rules(quotas={"pay.*": Quota(bytes_s=1_000, read_bytes_s=5_000)})
# This one belongs to feature level 7.
MODE_QUOTA_RULES = Rules(quotas={"a*": Quota(modes=("object", "file")), "b*": Quota(modes=())})

GROUP_RULES = Rules(
    users={"@pods/shop:billing": User(name="@pods/shop:billing")},
    demands_secret=True,
    acls=(Acl(Resource.TOPIC, "pay.cards", False, "%interns", Operation.ALL, True),),
    groups={"@pods/shop": (Grant(right=Right.WRITE, names="pay.*"),)},
)
ISSUER_KEYS = KeptKeys(
    issuer="https://login.example.com",
    keys=({"kty": "OKP", "crv": "Ed25519", "x": "A" * 43, "kid": "first"},),
    fetched_us=1_700_000_000_000_000,
)
