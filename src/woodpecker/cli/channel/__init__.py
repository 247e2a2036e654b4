"""Commands for channels, subscriptions and consumer groups."""
