"""A model of how a writer opens, rolls and closes its segments."""
