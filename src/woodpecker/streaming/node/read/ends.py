"""Where a native consumer ends: at its end bound, or at the end of a finished channel."""

from woodpecker.streaming import frames
from woodpecker.streaming.core.archive.search import Wanted
from woodpecker.streaming.core.values import EndForm, Position, Stop
from woodpecker.streaming.core.write.finishing import end_of
from woodpecker.streaming.node.serving import Serving


def stop_of(stop: Stop, serving: Serving) -> Stop:
    """Return the end bound, with "tail" replaced by the current position of the tail."""
    if stop.form is EndForm.TAIL:
        return Stop(form=EndForm.POSITION, value=serving.sequencer.acked)
    return stop


def last_before(stop: Stop) -> Wanted | None:
    """Return the search for the archived block in which a consumer ends."""
    match stop.form:
        case EndForm.POSITION:
            return Wanted(seq=stop.value if stop.index else stop.value - 1)
        case EndForm.TICK:
            return Wanted(tick=stop.value - 1)
    return None


def is_past(stop: Stop, position: Position, tick: int) -> bool:
    """Return whether a consumer has reached its end bound."""
    match stop.form:
        case EndForm.POSITION:
            return (position.seq, position.index) >= (stop.value, stop.index)
        case EndForm.TICK:
            return tick >= stop.value - 1
    return False


def finish_frame(
    serving: Serving, wish: frames.Subscribe, position: Position, tick: int
) -> frames.Progress | frames.ConsumerEnded | None:
    """Return the frame for a consumer at this position, if it has passed a finished channel's end."""
    last = end_of(serving.sequencer.fold, wish.vcid, serving.sequencer.acked)
    if last is None or position.seq <= last:
        return None
    if not wish.outlasts_finish:
        return frames.ConsumerEnded(consumer=wish.consumer, position=position, is_finished=True)
    return frames.Progress(
        position=position, tick=tick, proof_age_ms=serving.proof_age_ms,
        consumers=(wish.consumer,), is_finished=True,
    )  # fmt: skip
