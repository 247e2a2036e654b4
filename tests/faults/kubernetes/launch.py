"""Registers scenarios that run on Kubernetes: the one that ``--cluster`` names, or a new one."""

import argparse
import asyncio
import os
import signal
from contextlib import nullcontext
from functools import partial, wraps

from tests.faults.kubernetes import description
from tests.faults.kubernetes.own import cluster
from tests.kit.rig.command import flag, scenario
from tests.kit.rig.run import TIED, Failed
from tests.processes import running

CLUSTER = flag(
    "--cluster",
    text="use the cluster that this file describes (see tests/faults/kubernetes/description.py), "
    "instead of starting one. `python -m tests.faults.kubernetes` keeps one running.",
    metavar="FILE",
)


def on_kubernetes(name, *flags, prepare=None):
    """``prepare`` fetches what the scenario needs, because the rig's cluster has no route out."""
    launcher = partial(_launch, prepare)
    register = scenario(
        CLUSTER, *flags, name=name, why_not=_why_not, launcher=launcher, has_cluster=False
    )
    return lambda function: register(_interruptible(function))


def _interruptible(function):
    """Let a signal fail the run, which then cleans up as usual."""

    @wraps(function)
    async def play(run, **flags):
        task = asyncio.create_task(function(run, **flags))
        for number in (signal.SIGINT, signal.SIGTERM):
            task.get_loop().add_signal_handler(number, lambda: task.cancelling() or task.cancel())
        try:
            await task
        except asyncio.CancelledError:
            for load in run.loads:
                await load.kill()
            raise Failed("interrupted", "a signal has ended the run") from None

    return play


def steps_flag(names):
    return flag("--steps", list(names), "run only these", nargs="+", choices=list(names))


def _named():
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--cluster")
    return parser.parse_known_args()[0].cluster


def _why_not():
    return cluster.why_not() if _named() is None else None


def _launch(prepare, argv):
    if prepare:
        prepare()
    with cluster.started() if _named() is None else nullcontext(_named()) as file:
        argv = [*description.read(file).enter, *argv, "--cluster", str(file)]
        with running(TIED.command(argv), env=os.environ, stdout=None) as process:
            # The scenario gets the time to remove its namespace.
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, lambda *_: process.terminate())
            return process.wait()
