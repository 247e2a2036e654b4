"""Users, ACLs and quotas, as the commands ``user list``, ``acl list`` and ``quota list`` show them."""

from dataclasses import asdict

from woodpecker.server.console.answers import Answer
from woodpecker.server.console.asked import Asked
from woodpecker.server.console.backend import Backend
from woodpecker.streaming.core.access.grants import grant_texts
from woodpecker.streaming.core.access.names import GROUP_MARK


class User(Answer):
    """A user. ``keys`` has the numbers of their keys, and ``passwords`` the SCRAM mechanisms."""

    name: str
    keys: list[int]
    passwords: list[str]
    certificate: str
    grants: list[str]


class UserGroup(Answer):
    """A group of users that tokens name, with its grants."""

    name: str
    grants: list[str]


class Acl(Answer):
    """An ACL as it was declared. With ``is_group``, ``user`` is ``Group:NAME``."""

    resource: str
    name: str
    is_prefix: bool
    user: str
    operation: str
    is_deny: bool
    host: str
    is_group: bool


class Quota(Answer):
    """The limits that all matching channels share. 0 or null means no limit."""

    names: str
    bytes_s: int
    read_bytes_s: int
    bytes_kept: int
    channels: int
    consumers: int
    modes: tuple[str, ...] | None


class Users(Answer):
    """All users, groups of users, ACLs and quotas."""

    users: list[User]
    groups: list[UserGroup]
    acls: list[Acl]
    quotas: list[Quota]


async def list_users(backend: Backend, _: Asked) -> Users:
    """List the users with their grants, the ACLs and the quotas"""
    rules = await backend.rules()
    users = [
        User(
            name=user.name,
            keys=[key.number for key in user.keys],
            passwords=[password.mechanism for password in user.passwords],
            certificate=user.certificate,
            grants=grant_texts(rules, user.name, user.grants),
        )
        for user in rules.users.values()
    ]
    return Users(
        users=users,
        groups=[
            UserGroup(name=name, grants=grant_texts(rules, GROUP_MARK + name, grants))
            for name, grants in rules.groups.items()
        ],
        acls=[Acl(**acl.facts) for acl in rules.acls],
        quotas=[Quota(names=names, **asdict(quota)) for names, quota in rules.quotas.items()],
    )
