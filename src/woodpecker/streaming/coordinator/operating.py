"""The coordinator's handlers for the requests of operators."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from woodpecker.errors import WoodpeckerError
from woodpecker.streaming.codec.records import NODES, POLICY
from woodpecker.streaming.coordinator.assigning import Assigner
from woodpecker.streaming.coordinator.balancing import Balancer
from woodpecker.streaming.coordinator.census import Census
from woodpecker.streaming.coordinator.context import CoordinatorContext
from woodpecker.streaming.coordinator.examining import Examiner
from woodpecker.streaming.coordinator.membership import Membership
from woodpecker.streaming.coordinator.rebalancing import Rebalancer
from woodpecker.streaming.core.cluster import draining
from woodpecker.streaming.core.cluster.assignment import HOLDING
from woodpecker.streaming.core.cluster.fleet import Node, NodeHealth
from woodpecker.streaming.core.cluster.workers import member_of
from woodpecker.streaming.core.records import NodeRecord, PchannelRecord, Policy
from woodpecker.streaming.core.refusals import ErrorCode, Refusal, Refused
from woodpecker.streaming.frames import PchannelStatus
from woodpecker.streaming.requests import (
    ClusterState,
    DescribeCluster,
    Done,
    Drain,
    Freeze,
    Move,
    NodeInfo,
    PchannelInfo,
    SetPolicy,
)

# The state of the cluster is needed most while its store does not answer.
JOURNALS_TIMEOUT_S = 2.0


class Operations:
    """Describes the cluster, drains and freezes nodes, moves pchannels and sets the policy.

    Use it on one event loop.
    """

    def __init__(
        self,
        context: CoordinatorContext,
        membership: Membership,
        assigner: Assigner,
        balancer: Balancer,
        rebalancer: Rebalancer,
        examiner: Examiner,
        erasure_fault: Callable[[], str],
        census: Census,
    ) -> None:
        self._records = context.records
        self._runtime = context.runtime
        self._journals = context.journals
        self._address = context.address
        self._epoch = context.epoch
        self._membership = membership
        self._assigner = assigner
        self._balancer = balancer
        self._rebalancer = rebalancer
        self._examiner = examiner
        self._erasure_fault = erasure_fault
        self._census = census

    async def describe(self, request: DescribeCluster) -> ClusterState:
        """The service at a glance."""
        advice = self._rebalancer.advice()
        return ClusterState(
            coordinator=self._address,
            epoch=self._epoch,
            features=self._balancer.level,
            bill=self._membership.bill(),
            nodes=await self._nodes(),
            pchannels=[
                self._pchannel_info(record)
                for _, record in sorted(self._assigner.records().items())
            ],
            rebalance_advice=advice.text,
            hot_partitions=advice.hot_partitions,
            needs_more_logs=advice.needs_more_logs,
            last_rebalance=self._rebalancer.last,
            is_rebalancing=self._rebalancer.is_running,
            rebalance_fault=self._rebalancer.fault,
            broken_links=self._examiner.broken_links,
            store_fault=self._examiner.store_fault,
            erasure_fault=self._erasure_fault(),
            channels=self._census.count(),
        )

    async def move(self, request: Move) -> Done:
        """Start to move a pchannel.

        Raises: Refused: NOT_FOUND; INVALID if no suitable node exists; UNAVAILABLE if this
            coordinator is too new to know that.
        """
        record = self._assigner.record(request.pchannel)
        if record is None:
            raise _refused(ErrorCode.NOT_FOUND, f"there is no pchannel {request.pchannel!r}")
        owner = "" if record.owner is None else record.owner.node
        if request.node:
            life = self._balancer.life(request.node)
        else:
            life = self._balancer.choose(record, (owner,))
        if life is None and not self._balancer.is_settled:
            text = "the coordinator has just started, and has not heard from all members yet"
            raise _refused(ErrorCode.UNAVAILABLE, text)
        if life is None:
            what = f"node {request.node} cannot" if request.node else "no other node can"
            raise _refused(
                ErrorCode.INVALID,
                f"{what} be given pchannel {request.pchannel}: `woodpecker cluster status` shows the "
                "nodes' states",
            )
        self._assigner.wish(request.pchannel, life.node)
        return Done()

    async def freeze(self, request: Freeze) -> Done:
        """Give the node nothing new, or let it take part again. Raises: Refused(NOT_FOUND)."""
        await self._change(request.node, lambda record: replace(record, frozen=request.frozen))
        return Done()

    async def drain(self, request: Drain) -> NodeInfo:
        """Ask for the node's pchannels to be moved; how far that is. Raises: Refused(NOT_FOUND)."""
        await self._change(request.node, lambda record: replace(record, draining=request.draining))
        return next(node for node in await self._nodes() if node.node == request.node)

    async def set_policy(self, request: SetPolicy) -> Done:
        """What a person wants of balancing. Raises: Unavailable, OutcomeUnknown: ask again."""
        wanted = Policy(balance=request.balance, expected_nodes=request.expected_nodes)
        self._balancer.policy = (await self._records.change(POLICY, lambda _: wanted)).record
        return Done()

    async def _change(self, node: str, make: Callable[[NodeRecord], NodeRecord]) -> None:
        def decide(before: NodeRecord | None) -> NodeRecord:
            if before is None or before.is_forgotten:
                raise _refused(ErrorCode.NOT_FOUND, f"no node {node!r} has ever registered")
            return make(before)

        await self._records.change(NODES.key(node), decide)
        await self._membership.look()

    # --- what is shown ---

    async def _nodes(self) -> list[NodeInfo]:
        """Describe all nodes. The journals' records are read only while a node is leaving."""
        nodes = [
            replace(node, streaming_is_drained=node.safe_to_terminate)
            for node in self._node_infos().values()
        ]
        if not draining.is_leaving(nodes):
            return nodes
        with suppress(WoodpeckerError, TimeoutError):
            async with asyncio.timeout(JOURNALS_TIMEOUT_S):
                return draining.nodes_with_journals(nodes, await self._journals())
        return draining.nodes_with_journals(nodes, None)

    def _node_infos(self) -> dict[str, NodeInfo]:
        """Describe all nodes. Stopping a member stops its workers, so it waits for them too."""
        nodes = sorted(self._membership.fleet.nodes.items())
        owned: dict[tuple[str, str], list[str]] = defaultdict(list)
        for record in self._assigner.records().values():
            if record.owner is not None:
                owned[record.owner.node, record.owner.incarnation].append(record.name)
        found = {
            name: self._node_info(name, node, owned[name, node.record.incarnation])
            for name, node in nodes
        }
        for name, worker in found.items():
            member = found.get(member_of(name), worker)
            if member is not worker and member.is_alive and not worker.safe_to_terminate:
                waits = [member.waits_for, worker.waits_for if member.draining else ""]
                found[member.node] = replace(
                    member, safe_to_terminate=False, waits_for=", ".join(filter(None, waits))
                )
        return found

    def _node_info(self, name: str, node: Node, owned: Sequence[str]) -> NodeInfo:
        """``safe_to_terminate``: no record names it, and it says itself that it holds nothing."""
        record, now_ms = node.record, self._runtime.monotonic_ms()
        standing = self._membership.standing(name, record.incarnation)
        held = self._held(name)
        is_free = not owned and not held
        waits_for = ""
        if record.draining and not is_free:
            waits_for = ", ".join(self._why_held(pchannel) for pchannel in sorted({*owned, *held}))
        return NodeInfo(
            node=name,
            incarnation=record.incarnation,
            address=record.address,
            zone=record.zone,
            is_alive=standing is not NodeHealth.GONE,
            draining=record.draining,
            frozen=record.frozen,
            pchannels=sorted(owned),
            version=record.version,
            safe_to_terminate=(
                not owned
                and (
                    standing is NodeHealth.GONE
                    or (record.draining and is_free and node.is_heard(now_ms))
                )
            ),
            waits_for=waits_for,
            pacing=self._membership.pacing(name),
            memory=self._membership.memory(name),
            held_producers=self._membership.held_producers(name),
            overload=self._membership.overload(name),
            sick=self._examiner.why_sick(node),
            store_fault=node.health.store_fault if node.health and node.is_heard(now_ms) else "",
        )

    def _held(self, node: str) -> list[str]:
        statuses = self._membership.statuses(node)
        return [name for name, status in statuses.items() if status.state in HOLDING]

    def _why_held(self, pchannel: str) -> str:
        whom = self._assigner.waits_for(pchannel)
        return f"{pchannel} (waits for {whom})" if whom else pchannel

    def _pchannel_info(self, record: PchannelRecord) -> PchannelInfo:
        status: PchannelStatus | None = None
        if record.owner is not None:
            status = self._membership.sight(record.owner, record.name).status
        reason = self._assigner.reason(record.name)
        if not reason and status is not None:
            reason = status.reason
        return PchannelInfo(
            pchannel=record.name,
            log=record.log,
            term=record.term,
            state=record.state,
            node="" if record.owner is None else record.owner.node,
            reason=reason,
            waits_for=self._assigner.waits_for(record.name),
            status=status,
            mode=record.mode,
        )


def _refused(kind: ErrorCode, message: str) -> Refused:
    return Refused(Refusal(kind=kind, message=message))
