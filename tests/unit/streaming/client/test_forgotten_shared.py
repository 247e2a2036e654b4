"""An ordinary subscription that is used like a shared one says what was forgotten."""

import pytest

import woodpecker as wp
from woodpecker.streaming import SharedSubscription, Subscription


def test_each_method_of_a_shared_subscription_names_the_remedy():
    only_shared = {name for name in dir(SharedSubscription) if name[0] != "_"} - {
        *dir(Subscription)
    }
    assert {"run", "take", "nack"} <= only_shared
    with (
        wp.blocking.connect("memory://") as store,
        wp.blocking.streaming.Standalone(store) as standalone,
        standalone.connect() as client,
    ):
        blocking = client.create_channel("payments").subscribe("billing")
        for subscription in (blocking, blocking._inner):
            for name in only_shared:
                remedy = rf"'{name}'.*shared=True.*subscription delete payments billing"
                with pytest.raises(AttributeError, match=remedy):
                    getattr(subscription, name)
            with pytest.raises(AttributeError, match=r"has no attribute 'misspelt'$"):
                _ = subscription.misspelt
