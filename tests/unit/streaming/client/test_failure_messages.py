"""The error of a failed send states the message's outcome, and no other."""

import pytest
from grpc import StatusCode
from grpc.aio import AioRpcError, Metadata

from woodpecker.streaming.client.connection.failures import unknown, unwritten
from woodpecker.streaming.transport.grpc_status import refusal_of


@pytest.mark.parametrize("code", [StatusCode.UNAVAILABLE, StatusCode.UNIMPLEMENTED])
def test_the_outcome_of_a_reconnection_does_not_contradict_that_of_the_message(code):
    refusal = refusal_of(AioRpcError(code, Metadata(), Metadata(), "refused"), "Produce")
    assert str(unwritten(refusal, "orders", 1000)).endswith("refused; send it again")
    assert str(unknown(refusal, "orders")).endswith(
        "refused; it is not known whether it was written"
    )


def test_a_server_that_lacks_a_call_may_need_an_upgrade():
    error = AioRpcError(StatusCode.UNIMPLEMENTED, Metadata(), Metadata(), "Method not found!")
    assert "upgrade" in refusal_of(error, "BeginLoad").message
