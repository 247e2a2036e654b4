"""Authentication, authorization and the audit log of the streaming service.

The ``Authorizer`` identifies a principal by a request signature, a key, a password or a
certificate. Each request then asks it for an ``Action``. The table ``NEEDS`` in
``streaming/core/access/permissions.py`` says which ACL (``streaming/core/access/acls.py``) and
which grant (``streaming/core/access/grants.py``) allow each action. The protocols ask here:

- Kafka's requests are checked in ``kafka/api/login.py`` for topics, and in
  ``kafka/api/group_access.py`` for groups. The handlers that list groups and ACLs filter their own
  results.
- gRPC requests declare their actions (``streaming/requests/base.py``). Those that name a channel,
  or concern the whole service, are checked in ``requests.py``.
- Those that name a channel by number, as batches and consumers do, are checked in
  ``streaming/node/channel_authorizer.py``.
- HTTP requests are checked in ``server/console/login.py``.

Subscriptions, queues, groups and replicas also have owners, and ``may_change`` in
``streaming/core/access/ownership.py`` decides about those. It is asked where the owner is stored:
by a partition's leader, by a group's coordinator (``kafka/api/group_owners.py``), and for replicas
by the cluster's coordinator, which gets the caller's ``Standing`` with the request.

All ports pass OAuth tokens through the ``Authorizer`` to ``verifier.py``, and ``issuer_keys.py``
keeps each issuer's keys. ``streaming/core/access/tokens.py`` decides whom a token admits. Its
groups are part of the caller's ``Who``, so they reach every cache, and other members too
(``streaming/core/access/callers.py``). ``streaming/transport/grpc_sessions.py`` ends a stream with
its token, unless the client's ``streaming/transport/grpc_tokens.py`` has renewed it.

Each node has a share of each quota on reading (``streaming/node/read_quotas.py``), which follows
what the other nodes report through the coordinator. Readers ask ``read_rates.py`` for room before
they read, and wait there for their turns. There are three kinds of reader: a Kafka connection
(``kafka/api/fetch.py``), a native consumer (``streaming/node/read/consumer.py``) and a work queue
(``streaming/node/queues/queue.py``). The node's own work uses none of them, and so is not limited.
"""
