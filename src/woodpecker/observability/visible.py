"""Logs the few messages that a program must show even if it has not configured logging.

``warnings.warn`` does not suit them, because a filter can turn it into an exception.
"""

import logging


def log_visibly(
    logger: logging.Logger, level: int, text: str, error: BaseException | None = None
) -> None:
    """Log a message with an error's traceback, and print it on stderr if nobody listens."""
    logger.log(level, "%s", text, exc_info=error)
    if logging.lastResort and logger.isEnabledFor(level) and not _is_heard(logger):
        cause = None if error is None else (type(error), error, error.__traceback__)
        record = logging.LogRecord(logger.name, level, "", 0, "woodpecker: %s", (text,), cause)
        logging.lastResort.handle(record)


def _is_heard(logger: logging.Logger) -> bool:
    if any(not isinstance(handler, logging.NullHandler) for handler in logger.handlers):
        return True
    # A program that stops the propagation has decided where these messages go.
    return not logger.propagate or (logger.parent is not None and _is_heard(logger.parent))
