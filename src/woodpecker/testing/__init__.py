"""What tests of your own programs and adapters can use. Install it with ``woodpecker-wal[testing]``.

- ``kafka``, ``kafka_plugin``: a Kafka broker for tests, and its fixture ``woodpecker_kafka``. They need only
  the extra ``kafka``. ``kafka_host`` is the broker's process, and is not public.
- ``pytest_plugin``: the fixture ``woodpecker_sim`` runs your code on virtual time, among faults, by seed.
- ``conformance``: suites that show whether a store, a kind of segments or a transport keeps its contract.
- ``checkers``: judges of a recorded history (``history``, ``recorder``): was anything lost, doubled or reordered?
- ``servers``: object stores, etcd and LogStore nodes as processes of a test, and a proxy that plants faults.
- ``faulty``: wrappers that make a store fail, by script or by chance.
- ``virtual``: an event loop on which waiting costs no time.
- ``sim``: the simulator behind the fixture and ``woodpecker sim run``.

``internal`` proves Woodpecker itself (models, planted bugs, fault runs) and may change in any version.
"""

from pathlib import Path

# What is in `internal` can be named without it, as before: python -m tests.kit.model
__path__.append(str(Path(__file__).parent / "internal"))
