"""A program with many gRPC calls gets their results together, however long its iterations take."""

import asyncio
import threading
import time

import grpc
import pytest

from woodpecker.base.runtime import grpc_wakeups
from woodpecker.base.runtime.runtime import SystemRuntime
from woodpecker.log.metadata.etcd_channels import EtcdChannel
from woodpecker.streaming.transport.grpc_client import GrpcDialer

ADDRESS, RESULTS = "127.0.0.1:1", 1000


def of_streams():
    return GrpcDialer(SystemRuntime()).acquire(ADDRESS)


def of_etcd():
    return EtcdChannel(ADDRESS, None, 0).grpc


def watch(channel, seconds=0.0):
    """Each watch ends at its deadline, as one event of gRPC, and connects to nothing."""
    idle = grpc.ChannelConnectivity.IDLE.value[0]
    return asyncio.ensure_future(
        channel._channel.watch_connectivity_state(idle, time.time() + seconds)
    )


@pytest.mark.parametrize("open_channel", [of_streams, of_etcd])
def test_results_need_far_fewer_iterations_than_there_are_results(open_channel):
    async def main():
        channel = open_channel()
        watches = [watch(channel) for _ in range(RESULTS)]
        for _ in range(RESULTS // 5):
            if not all(one.done() for one in watches):
                time.sleep(0.02)
                await asyncio.sleep(0)
        done = sum(one.done() for one in watches)
        await asyncio.gather(*watches)
        await channel.close()
        return done

    assert asyncio.run(main()) == RESULTS


def test_a_result_for_a_closed_loop_holds_up_no_others(caplog):
    async def abandon():
        watch(channel := of_streams(), 0.05)
        await asyncio.sleep(0)
        return channel

    async def main():
        channel = of_streams()
        kept = []
        other = threading.Thread(target=lambda: kept.append(asyncio.run(abandon())))
        other.start()
        other.join()
        last = watch(channel, 0.1)
        await asyncio.sleep(0)
        time.sleep(0.2)
        await asyncio.wait_for(last, 30)
        await channel.close()

    asyncio.run(main())
    assert not caplog.records


def test_a_client_goes_on_if_the_private_parts_of_grpc_change(monkeypatch):
    async def main():
        channel = of_streams()
        assert not grpc_wakeups.drain_grpc_wakeups()
        await asyncio.wait_for(watch(channel), 30)
        await channel.close()

    monkeypatch.setattr(grpc_wakeups, "_pollers", lambda: [object()])
    asyncio.run(main())
