"""Records what the users of a log did and saw, and checks that against the log's guarantees."""
