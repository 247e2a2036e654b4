"""Short ways to write ACLs and passwords, and a login that works on any Kafka connection."""

from woodpecker.base.security.scram import HASHES, ClientStart, salted
from woodpecker.kafka.api.acls import creation_of
from woodpecker.kafka.api.passwords import MECHANISMS
from woodpecker.kafka.wire.acls_api import CreateAclsRequest
from woodpecker.kafka.wire.passwords_api import PasswordUpsertion
from woodpecker.kafka.wire.session_api import SaslAuthenticateRequest, SaslHandshakeRequest
from woodpecker.streaming.core.access.acls import CLUSTER_NAME, Acl, Operation, Resource

SHA_256, SHA_512 = MECHANISMS


def acl(user, text):
    """Parse ``allow|deny OPERATION TYPE [NAME [HOST]]``. A name followed by * is a prefix."""
    effect, operation, resource, *rest = text.split()
    name, *host = rest or [CLUSTER_NAME]
    is_prefix = name != "*" and name.endswith("*")
    name = name[:-1] if is_prefix else name
    return Acl(
        Resource(resource), name, is_prefix, user, Operation(operation), effect == "deny", *host
    )


def acls(user, text):
    return [acl(user, part) for part in text.split(";")]


def creating(given):
    return CreateAclsRequest(creations=[creation_of(one) for one in given])


def upsertion(user, password, mechanism=SHA_256, iterations=4096):
    salt = f"salt {mechanism} of {user}".encode()
    hashed = salted(password.encode(), salt, HASHES[MECHANISMS[mechanism]], iterations)
    return PasswordUpsertion(
        name=user, mechanism=mechanism, iterations=iterations, salt=salt, salted_password=hashed
    )


async def logs_in(broker, user, password, mechanism=SHA_256):
    """Log in with SCRAM, and return whether that succeeded."""
    name, start = MECHANISMS[mechanism], ClientStart(user=user, nonce="test")
    await broker.ask(SaslHandshakeRequest(mechanism=name))
    first = await broker.ask(SaslAuthenticateRequest(auth_bytes=start.text.encode()))
    if first.error_code:
        return False
    final = start.answer(bytes(first.auth_bytes).decode(), password.encode(), HASHES[name])
    last = await broker.ask(SaslAuthenticateRequest(auth_bytes=final.text.encode()))
    if not last.error_code:
        final.check(bytes(last.auth_bytes).decode())
    return not last.error_code
