"""Backups share objects, so one damaged object can spoil several of them."""

from tests.unit.tools.backup.place_kit import site

from woodpecker.testing.virtual import on_virtual_time
from woodpecker.tools.backup.upkeep import verify


@on_virtual_time
async def test_damage_names_every_backup_that_needs_the_object():
    async with site() as here:
        await here.append("a", 300)
        await here.store.run_background()
        first = await here.back_up()
        shared = max(here.chunks(), key=lambda key: len(here.bucket.objects[key].data))
        await here.append("a", 1)
        second = await here.back_up()
        here.damage(shared)
        [damage] = (await verify(here.place())).damage
        assert damage.backups == (first.name, second.name)
