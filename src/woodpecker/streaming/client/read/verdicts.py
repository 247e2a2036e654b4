"""Asks a leader whether it can continue from a position, and turns its verdict into an error."""

from collections.abc import Sequence

from woodpecker.errors import OutOfRange
from woodpecker.streaming.client.connection.failures import CutOffPosition, ForeignPosition
from woodpecker.streaming.client.layout import Layout
from woodpecker.streaming.requests import Channel as ChannelInfo
from woodpecker.streaming.requests.holds import CheckPositions, Fit, PositionVerdict, StatePosition

_ERRORS: dict[Fit, type[OutOfRange]] = {Fit.FOREIGN: ForeignPosition, Fit.CUT_OFF: CutOffPosition}


async def verdicts(
    layout: Layout, info: ChannelInfo, states: Sequence[StatePosition]
) -> Sequence[PositionVerdict]:
    """Ask whether a partition can continue each state [C1143]. Raises: Unavailable, NotFound."""
    request = CheckPositions(pchannel=info.pchannel, vcid=info.vcid, positions=states)
    return (await layout.ask_leader(info, request, "check of a position")).verdicts


def error_of(verdict: PositionVerdict, info: ChannelInfo) -> OutOfRange:
    """Return the error for a verdict other than ``CONTINUES``."""
    text = f"channel {info.name!r}: {verdict.message.removeprefix(f'channel {info.name!r}: ')}"
    return _ERRORS.get(verdict.fit, OutOfRange)(text, earliest=verdict.earliest)
