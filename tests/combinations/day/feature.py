"""What a value of the table can add to the day."""


class Feature:
    """A value that only adds ``flags`` to ``woodpecker up``. Subclasses override the hooks."""

    def __init__(self, *flags):
        self.flags = flags

    def prepare(self, day):
        """Called once, before any server runs. It may set ``flags``, ``day.user`` and ``day.operator``."""

    def provision(self, day):
        """Called once the store exists, before the service starts. Users and quotas are added here."""

    def configure(self, day):
        """Called once the first service runs."""

    def disturb(self, day):
        """Called when every consumer has read part of the topic, before a process is killed."""

    def before_adding_a_partition(self, day):
        """Called when ``day.topic`` has its new number of partitions, and the service does not yet."""

    def check(self, day):
        """Asserts that the feature is in force: at first, after the restart and after the restore."""
