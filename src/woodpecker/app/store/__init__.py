"""How a directory or a bucket is recognised as a store, and as which one."""
