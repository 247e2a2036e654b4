"""What the tests of your own programs can use.

- ``kafka``, ``kafka_plugin``: a Kafka broker for tests, and its fixture ``woodpecker_kafka``. They
  need only the extra ``kafka``. ``kafka_host`` is the broker's process.
- ``pytest_plugin``: the fixture ``woodpecker_sim``, which runs your code on virtual time among
  seeded faults. ``sim`` is its simulator.

Nothing else here is public. ``servers`` starts the local buckets and members of ``woodpecker bench``.
"""
