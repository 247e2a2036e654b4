"""Users and ACLs, as ``woodpecker user list`` and ``woodpecker acl list`` show them."""

from __future__ import annotations

from msgspec import structs

from woodpecker.app.streaming import access_of
from woodpecker.server.console.answers import Answer
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend

SHARED_MS = 2_000.0


class User(Answer):
    """A user. ``keys`` has the numbers of their keys, and ``passwords`` the SCRAM mechanisms."""

    name: str
    keys: list[int]
    passwords: list[str]
    certificate: str
    grants: list[str]


class Acl(Answer):
    """An ACL as it was declared."""

    resource: str
    name: str
    is_prefix: bool
    user: str
    operation: str
    is_deny: bool
    host: str


class Users(Answer):
    """All users and ACLs."""

    users: list[User]
    acls: list[Acl]


async def list_users(backend: Backend, _: Asked) -> Users:
    """List the users with their grants, and the ACLs"""
    rules = await backend.shared("users", SHARED_MS, access_of(await backend.store()).load)
    users = [
        User(
            name=user.name,
            keys=[key.number for key in user.keys],
            passwords=[password.mechanism for password in user.passwords],
            certificate=user.certificate,
            grants=[f"{grant.right} {grant.names}" for grant in user.grants],
        )
        for user in rules.users.values()
    ]
    return Users(users=users, acls=[Acl(**structs.asdict(acl)) for acl in rules.acls])
