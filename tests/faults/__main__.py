"""Lists and runs all scenarios: those of the package, and those that need this repository."""

import sys
from importlib import import_module

from tests.kit.rig.command import main

# Importing a module registers its scenarios.
MODULES = [
    "tests.kit.faults.__main__",
    "tests.faults.partial.scenarios",
    "tests.faults.scaling",
    "tests.faults.upgrades.members",
    "tests.faults.upgrades.history",
    "tests.faults.upgrades.replicas",
    "tests.faults.splits",
    "tests.faults.joins",
    "tests.faults.bank",
    "tests.faults.accounts",
    "tests.faults.milvus",
    "tests.faults.growth",
    "tests.faults.expiry",
    "tests.faults.web.scenario",
    "tests.faults.power.scenarios",
    "tests.faults.power.failing_disks",
    "tests.faults.power.controls",
    "tests.faults.power.large_files",
    "tests.faults.nfs.scenarios",
    "tests.faults.kubernetes.guide",
    "tests.faults.kubernetes.restarts",
    "tests.faults.kubernetes.rollouts",
    "tests.faults.kubernetes.company",
    "tests.faults.kubernetes.autoscaler",
]


if __name__ == "__main__":
    for module in MODULES:
        import_module(module)
    sys.exit(main("tests.faults"))
