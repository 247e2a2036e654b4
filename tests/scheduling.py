"""Hands tests to the workers so that clusters do not starve each other and lose their leases."""

import pytest
from xdist.scheduler import LoadFileScheduling

WORKERS_PER_CLUSTER = 3


class FromBothEnds(LoadFileScheduling):
    """One worker in three begins with the heaviest files, and the others with the unit tests."""

    def _assign_work_unit(self, node):
        if self.nodes.index(node) % WORKERS_PER_CLUSTER:
            self.workqueue.move_to_end(next(reversed(self.workqueue)), last=False)
        super()._assign_work_unit(node)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    return FromBothEnds(config, log) if config.option.dist == "loadfile" else None
