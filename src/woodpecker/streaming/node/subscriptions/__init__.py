"""The ordinary subscriptions of the channels that one leader serves."""
