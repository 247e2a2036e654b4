"""Commands that run, inspect and administer a service."""
