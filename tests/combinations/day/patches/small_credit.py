"""Scales the credit of a server's Produce streams down to a few kilobytes."""

from woodpecker.streaming.core.write import credit

credit.usual_credit, credit.STEP_BYTES = lambda *_, **__: 16_000, 2_000
