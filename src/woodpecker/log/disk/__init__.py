"""Direct writes and reserved space, for file segments and the journal."""
