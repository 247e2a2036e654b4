"""Copies the committed offsets of consumer groups, and removes those that the source has deleted."""

from collections.abc import Callable, Collection, Mapping

from woodpecker.base.runtime.waves import in_pool
from woodpecker.errors import Unavailable, WoodpeckerError
from woodpecker.streaming.core.groups.records import Committed
from woodpecker.streaming.core.mirror.source import source_of
from woodpecker.streaming.requests import Channel
from woodpecker.tools.mirror.core.facts import Key
from woodpecker.tools.mirror.core.rules import identity_problem
from woodpecker.tools.mirror.link import AT_ONCE, Link, contained
from woodpecker.tools.mirror.source import GroupDenied, SourceGroup
from woodpecker.tools.mirror.source_groups import find_group, stable_offsets

IDLE_ROUNDS = 6

Ends = Mapping[Key, tuple[Channel, int]]
"""The channel and the durable end of each copied partition, by topic and number."""


async def copied_keys(link: Link, channels: Mapping[Key, Channel]) -> dict[str, set[Key]]:
    """Return where each group has copied offsets."""
    keys = {channel.vcid: key for key, channel in channels.items()}
    found = await link.mirrors.copied_groups(list(channels.values())) if keys else {}
    return {name: {keys[vcid] for vcid in vcids} for name, vcids in found.items()}


class GroupCopier:
    """Keeps the groups' offsets up to date.

    Args:
        warn: Is told of errors, and once of each group that the source's user may not describe.
    """

    def __init__(self, link: Link, warn: Callable[[str], None] = lambda _: None) -> None:
        self._link = link
        self._warn = warn
        # The offsets that need no further request until they change.
        self._copied: dict[str, dict[Key, Committed]] = {}
        self._denied: set[str] = set()
        self._keys: set[Key] = set()
        self._rounds = 0

    @property
    def count(self) -> int:
        """The number of groups that have offsets in the copied partitions."""
        return sum(map(bool, self._copied.values()))

    def forget(self) -> None:
        """Assume nothing about the offsets here, because a topic has left the mirror."""
        self._rounds = 0

    async def copy(self, ends: Ends) -> None:
        """Copy each group once. Then raise the error of one group, and warn of the others."""
        errors = list((await self.copy_each(ends)).values())
        # The caller tries again only after Unavailable, which a lasting error must not hide.
        errors.sort(key=lambda failure: not isinstance(failure, Unavailable))
        for error in errors[1:]:
            if not isinstance(error, Unavailable):
                self._warn(str(error))
        if errors:
            raise errors[0]

    async def copy_each(self, ends: Ends) -> dict[str, WoodpeckerError]:
        """Copy each group once, and return the errors by group."""
        link, errors = self._link, dict[str, WoodpeckerError]()
        # A group that is idle in the source may have been deleted here, or may have expired.
        is_full = self._rounds % IDLE_ROUNDS == 0 or ends.keys() != self._keys
        await link.source.router.metadata([])
        listed = {group.name: group for group in await link.source.groups()}
        known = {name: own.keys() & ends for name, own in self._copied.items()}
        try:
            channels = {key: channel for key, (channel, _) in ends.items()} if is_full else {}
            for name, keys in (await copied_keys(link, channels)).items():
                known[name] = known.get(name, set()) | keys
        except WoodpeckerError as error:
            errors[""] = error
        else:
            self._rounds, self._keys = self._rounds + 1, set(ends)

        async def copy(name: str) -> None:
            try:
                with contained(f"group {name}: "):
                    group = listed.get(name) or await find_group(link.source, name)
                    await self._follow(group, ends, known.get(name, ()), is_full=is_full)
                self._denied.discard(name)
            except GroupDenied:
                if name not in self._denied:
                    self._denied.add(name)
                    self._warn(
                        f"group {name} is left out, because the source's user may not describe it"
                    )
            except WoodpeckerError as error:
                errors[name] = error

        names = listed.keys() | {name for name, keys in known.items() if keys}
        self._copied = {name: own for name, own in self._copied.items() if known[name]}
        self._denied &= names
        await in_pool(copy, sorted(names if is_full else names - self._denied), AT_ONCE)
        return errors

    async def _follow(
        self, group: SourceGroup, ends: Ends, known: Collection[Key], *, is_full: bool
    ) -> None:
        wanted = _within(await _committed(self._link, group), ends, {})
        if (wanted or known) and (is_full or wanted != self._copied.get(group.name)):
            settled = await _copy_group(self._link, group, ends, {*wanted, *known})
            self._copied[group.name] = settled


async def _copy_group(
    link: Link, group: SourceGroup, ends: Ends, keys: Collection[Key]
) -> dict[Key, Committed]:
    """Copy a group's offsets in these partitions, and return those that need no second attempt."""
    vcids = {key: ends[key][0].vcid for key in sorted(keys)}
    # Reading our side first keeps a slow copier from overwriting newer offsets [C193].
    seen = await link.mirrors.group(group.name, [ends[key][0] for key in vcids])
    found = await _committed(link, group)
    wanted = _within({key: found[key] for key in vcids if key in found}, ends, seen.offsets)
    if not seen.is_followed:
        return wanted
    offsets = [
        (ends[key][0], committed) for key, committed in wanted.items() if vcids[key] not in seen.own
    ]
    missing = [key for key in vcids if key not in found and vcids[key] in seen.offsets]
    deleted = [] if seen.has_moved else await _deleted(link, group, ends, missing)
    if offsets or deleted:
        seen = await link.mirrors.commit(
            seen, offsets, subscribes=group.subscribes, deleted=deleted
        )
    return {
        key: committed
        for key, committed in wanted.items()
        if vcids[key] in seen.own or seen.offsets.get(vcids[key]) == committed.offset
    }


async def _committed(link: Link, group: SourceGroup) -> dict[Key, Committed]:
    return {} if group.is_share_group else await link.source.committed(group)


def _within(
    found: Mapping[Key, Committed], ends: Ends, here: Mapping[int, int]
) -> dict[Key, Committed]:
    """Return the offsets that a group should have here.

    An offset that the copy has not reached is lowered to its end. A consumer that found a higher
    one, or none, would reset itself and might skip messages.
    """
    wanted = {}
    for key in found.keys() & ends:
        channel, end = ends[key]
        # Another copier, or a promotion, may know of a later end and have committed that.
        end = max(end, here.get(channel.vcid, 0))
        wanted[key] = (
            found[key]
            if found[key].offset <= end
            else Committed(offset=end, leader_epoch=-1, metadata="")
        )
    return wanted


async def _deleted(link: Link, group: SourceGroup, ends: Ends, keys: list[Key]) -> list[Channel]:
    """Return those of these partitions in which the source confirms that it has no offset [C271]."""
    if not keys:
        return []
    offsets = await stable_offsets(link.source, group, keys)
    # Kafka deletes a topic's offsets with it, but the user may want to keep the copy with its groups.
    ids = await link.source.ids_at(group.coordinator, sorted({name for name, _ in keys}))

    def is_same_topic(name: str) -> bool:
        mirrored = source_of(ends[name, 0][0].attributes) if (name, 0) in ends else None
        return mirrored is not None and not identity_problem(mirrored.topic_id, ids.get(name))

    return [ends[key][0] for key in keys if offsets.get(key) == -1 and is_same_topic(key[0])]
