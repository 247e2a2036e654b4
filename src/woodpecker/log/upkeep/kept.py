"""Runs work on a log's retained segments while other workers may trim and seal them."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from woodpecker.errors import Corrupt, NotFound, Unavailable
from woodpecker.log.environment import Environment
from woodpecker.log.rules.manifest import Manifest


async def on_kept[T](
    env: Environment, manifest: Manifest, work: Callable[[Manifest], Awaitable[T]]
) -> T:
    """Run ``work`` on ``manifest``, and retry with a newer manifest if data has disappeared.

    ``work`` may start several times, because trimming deletes segments with their pages and
    registers, and sealing deletes blocks.

    Raises:
        NotFound: the log is gone.
        Corrupt: data that the newest manifest refers to is missing.
        Unavailable, and any error of ``work`` except NotFound.
    """
    while True:
        try:
            return await work(manifest)
        except NotFound as error:
            now = await env.catalog.read(manifest.name, log_id=manifest.log_id)
            if now == manifest:
                now = await current_manifest(env, manifest)
            if now == manifest:
                where = f"log {manifest.name!r}"
                raise Corrupt(
                    f"{where}: data that the manifest refers to is missing: {error}", where=where
                ) from error
            manifest = now


async def current_manifest(env: Environment, manifest: Manifest) -> Manifest:
    """Read the manifest of a log whose data is missing, before that is called damage [L38].

    Raises: StaleMetadata: a seal or a trim that the manifest lacks explains it. Unavailable.
    """
    with suppress(Unavailable):
        await env.staleness.check_log(manifest, is_thorough=True)
    # The check also passes if a repair has just replaced the manifest.
    return await env.catalog.read(manifest.name, log_id=manifest.log_id)
