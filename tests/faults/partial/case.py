"""Runs one case as the first process of its own namespaces, so that nothing outlives it."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import traceback
from contextlib import AsyncExitStack
from pathlib import Path

from tests.faults.partial.cases import CASES, DISTANCES
from tests.faults.partial.cluster import BUCKET, CLIENTS, NAMES, Cluster
from tests.faults.partial.trial import Trial
from tests.integration.released_kit import released_env
from tests.processes import clean_env

from woodpecker.bench.distant.proxy import delayed
from woodpecker.testing.servers.network import Network

LIMIT_S = 900


async def main(name, store, directory, outer_namespace, release):
    assert os.getpid() == 1, "run it with `python -m tests.faults.partial`"
    async with AsyncExitStack() as stack:
        if name in DISTANCES:
            store = (await stack.enter_async_context(delayed(store, DISTANCES[name]))).url
        network = stack.enter_context(Network([*NAMES, BUCKET, CLIENTS]))
        env, directory = released_env(release) if release else clean_env(), Path(directory)
        trial = Trial(Cluster(network, store, directory), directory, env, int(outer_namespace))
        try:
            async with asyncio.timeout(LIMIT_S):
                await CASES[name](trial)
                await trial.finish()
        except Exception as error:  # noqa: BLE001  it becomes the case's result
            trial.say(traceback.format_exc())
            trial.failures.append(f"the case ends without {error!r}")
        (directory / "result.json").write_text(json.dumps([trial.figures, trial.failures]))
        # A client that hangs would block an orderly exit. The kernel ends the other processes.
        os._exit(0)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
