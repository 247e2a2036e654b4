"""Which members are alive, which one coordinates, and which one owns each log.

A member that runs but cannot do its work steps aside. When a node's work stalls,
``streaming/node/checkups.py`` probes the store or the link, and reports the results in its Status
frames. ``streaming/coordinator/examining.py`` then has the other members probe too, and
``sickness.py`` decides who is sick. A sick member is left out of ``Fleet.fit`` and drained.
Verdicts are never stored, because a sick coordinator could not write them. The nodes remember them
for its successor. ``clocks.py`` finds the members whose clocks are wrong, which are sick too.

Each node measures what its requests cost (``streaming/node/billing.py``) and learns the other
nodes' costs from the coordinator. ``bill.py`` divides the cost limit among the busy logs, and
``log/write/pacer.py`` delays their blocks to stay within it. Without such a limit,
``streaming/coordinator/budgeting.py`` orders the same delays once the cluster has shrunk
(``put_budget.py``).

``streaming/coordinator/forgetting.py`` removes the records of members that have left, by the rule
in ``forgetting.py``.
"""
