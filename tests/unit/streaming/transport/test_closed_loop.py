"""gRPC lets any event loop of the process pass on the results that are meant for the others."""

import asyncio
import socket
import threading

import grpc

from woodpecker.base.runtime.portal import Portal


def test_a_late_result_for_a_closed_blocking_client_prints_nothing(caplog):
    closed, busy, reported = Portal(), Portal(), threading.Event()

    async def notice_errors():
        loop = asyncio.get_running_loop()
        handle = loop.call_exception_handler

        def handle_and_tell(context):
            handle(context)
            if isinstance(context["exception"], RuntimeError):
                reported.set()

        loop.call_exception_handler = handle_and_tell
        return grpc.aio.insecure_channel(address)

    async def leave_a_watch():
        channel = grpc.aio.insecure_channel(address)
        watch = asyncio.create_task(channel.wait_for_state_change(channel.get_state()))
        await asyncio.sleep(0)
        return channel, watch

    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        other = busy.call(notice_errors())
        channel, _watch = closed.call(leave_a_watch())
        closed.close()
        channel.get_state(try_to_connect=True)
        assert reported.wait(60)
        busy.call(channel.close())
        busy.call(other.close())
        busy.post(lambda: 1 / 0)
        busy.close()
    assert [one.exc_info[0] for one in caplog.records if one.exc_info] == [ZeroDivisionError]
