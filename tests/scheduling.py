"""Hands tests to the workers so that clusters do not starve each other and lose their leases."""

from __future__ import annotations

import pytest
from xdist.scheduler import LoadFileScheduling, LoadGroupScheduling

WORKERS_PER_CLUSTER = 3


class FromBothEnds(LoadFileScheduling):
    """One worker in three begins with the heaviest files, and the others with the unit tests."""

    def _assign_work_unit(self, node):
        if self.nodes.index(node) % WORKERS_PER_CLUSTER:
            self.workqueue.move_to_end(next(reversed(self.workqueue)), last=False)
        super()._assign_work_unit(node)


class PartialTogether(LoadGroupScheduling):
    """Gives all of ``partial`` to one worker, because each of its tests runs several clusters.

    The marker ``xdist_group`` cannot do this, because it has no effect with pytest 9.2 and xdist 3.8.
    """

    def _split_scope(self, nodeid):
        return "partial" if nodeid.startswith("tests/faults/partial/") else nodeid


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    kind = {"loadfile": FromBothEnds, "loadgroup": PartialTogether}.get(config.option.dist)
    return kind and kind(config, log)
