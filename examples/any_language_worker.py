"""A worker of a shared subscription that uses only gRPC and the code that protoc generates.

    woodpecker up &
    python examples/any_language.py 127.0.0.1:7300 images a.png b.png
    python examples/any_language_worker.py 127.0.0.1:7300 images resize 2

takes two messages of a channel without partitions, prints and acknowledges them, and ends. It does
not reconnect. The frames are explained in docs/reference/other-languages.md.
"""

import queue
import sys
from collections.abc import Iterator
from typing import Any

import grpc

# Woodpecker ships these modules as protoc wrote them. Generate your own from the .proto files.
from woodpecker.streaming.v1 import assignment_pb2, handler_pb2, values_pb2, work_pb2

TIMEOUT_S = 30


def call(address: str, method: str, request: Any, reply: Any) -> Any:
    """Make a unary call."""
    with grpc.insecure_channel(address) as channel:
        send: Any = channel.unary_unary(f"/woodpecker.streaming.v1.{method}")
        return reply.FromString(send(request.SerializeToString(), timeout=TIMEOUT_S))


def talk(address: str, method: str, outgoing: queue.SimpleQueue[Any], reply: Any) -> Iterator[Any]:
    """Send the frames that are put into ``outgoing``, and yield those that arrive."""
    with grpc.insecure_channel(address) as channel:
        stream: Any = channel.stream_stream(f"/woodpecker.streaming.v1.{method}")
        frames = (frame.SerializeToString() for frame in iter(outgoing.get, None))
        try:
            yield from map(reply.FromString, stream(frames))
        finally:
            outgoing.put(None)


def find_owner(address: str, pchannel: str) -> Any:
    """Wait until the map names a node that serves the pchannel."""
    outgoing: queue.SimpleQueue[Any] = queue.SimpleQueue()
    outgoing.put(assignment_pb2.DiscoverUp(discover_hello={"client": "worker"}))
    for frame in talk(address, "AssignmentService/Discover", outgoing, assignment_pb2.DiscoverDown):
        for entry in frame.map_change.entries:
            if entry.pchannel == pchannel and entry.serving:
                return entry
    raise SystemExit(f"nobody serves {pchannel}")


def work(owner: Any, vcid: int, name: str, count: int) -> None:
    """Take messages one at a time, and leave after ``count`` of them."""
    up, outgoing = handler_pb2.WorkUp, queue.SimpleQueue[Any]()
    hello = work_pb2.WorkHello(
        pchannel=owner.pchannel, term=owner.term, incarnation=owner.incarnation
    )
    outgoing.put(up(work_hello=hello))
    outgoing.put(up(join=work_pb2.Join(worker=1, vcid=vcid, name=name)))
    outgoing.put(up(demand=work_pb2.Demand(worker=1, total=1)))
    received = 0
    for frame in talk(owner.address, "HandlerService/Work", outgoing, handler_pb2.WorkDown):
        if frame.HasField("jobs"):
            jobs = frame.jobs
            print(jobs.offsets[0], jobs.delivery_counts[0], jobs.messages.payloads[0].decode())
            done = work_pb2.Settle(
                worker=1,
                disposition=work_pb2.DISPOSITION_ACK,
                generation=jobs.generation,
                offsets=jobs.offsets,
            )
            outgoing.put(up(settle=done))
            received += 1
            if received < count:
                outgoing.put(up(demand=work_pb2.Demand(worker=1, total=received + 1)))
            else:
                outgoing.put(up(leave=work_pb2.Leave(worker=1)))
        elif frame.HasField("worker_ended"):
            if frame.worker_ended.HasField("refusal"):
                raise SystemExit(frame.worker_ended.refusal.message)
            return
    raise SystemExit("the stream has ended: find the owner again")


def main(address: str, channel_name: str, name: str, count: int) -> None:
    """Find the channel and its owner, open the subscription, and work."""
    locate = assignment_pb2.LocateRequest(names=[channel_name])
    found = call(address, "AssignmentService/Locate", locate, assignment_pb2.Channels).channels
    if not found:
        raise SystemExit(f"there is no channel {channel_name}")
    owner = find_owner(address, found[0].pchannel)
    request = work_pb2.OpenSharedRequest(
        pchannel=owner.pchannel,
        vcid=found[0].vcid,
        name=name,
        start=values_pb2.Start(form=values_pb2.START_FORM_EARLIEST),
    )
    call(owner.address, "HandlerService/OpenShared", request, work_pb2.SharedState)
    work(owner, found[0].vcid, name, count)


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit("usage: any_language_worker.py HOST:PORT CHANNEL SUBSCRIPTION COUNT")
    try:
        main(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]))
    except grpc.RpcError as error:
        sys.exit(f"{sys.argv[1]}: {error.code().name}: {error.details()}")
