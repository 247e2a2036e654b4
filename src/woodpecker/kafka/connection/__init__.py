"""One client's connection: accepting it, framing, turns, and its share of memory."""
