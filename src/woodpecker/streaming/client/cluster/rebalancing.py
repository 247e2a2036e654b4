"""Has the coordinator rebalance the cluster, and waits for the result."""

from collections.abc import Callable

from woodpecker.errors import OutcomeUnknown
from woodpecker.streaming.client.connection.calls import ask_coordinator
from woodpecker.streaming.client.environment import Environment
from woodpecker.streaming.requests import ClusterState, DescribeCluster
from woodpecker.streaming.requests.splits import Rebalance, RebalancePlan

POLL_MS = 200.0
MOST_COORDINATORS = 3


async def rebalance(
    env: Environment,
    on_plan: Callable[[RebalancePlan], None] = lambda _: None,
    *,
    more_logs: bool = False,
) -> RebalancePlan:
    """Even out the partitions, and return the first plan once they all have leaders again.

    Args:
        on_plan: is called with each plan as it starts. A new coordinator makes one for what is left.
        more_logs: allows more than two shared logs for each process.

    Raises: OutcomeUnknown: some steps may be undone. Also the errors of ``ask_coordinator``.
    """
    state, first = await _describe(env), None
    fault = "the coordinator keeps changing"
    request = Rebalance(more_logs=more_logs)
    for _ in range(MOST_COORDINATORS):
        epoch = state.epoch
        plan = await ask_coordinator(env, request, "rebalance the cluster", changes=True)
        on_plan(plan)
        first = first or plan
        while (state := await _describe(env)).is_rebalancing:
            await env.runtime.sleep_ms(POLL_MS)
        if state.epoch == epoch:
            if not (fault := state.rebalance_fault):
                return first
            break
    raise OutcomeUnknown(
        f"rebalancing is incomplete: {fault}. No message was lost, and it is safe to run "
        "`woodpecker cluster rebalance` again"
    )


async def _describe(env: Environment) -> ClusterState:
    return await ask_coordinator(env, DescribeCluster(), "describe the cluster")
