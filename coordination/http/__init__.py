"""The synchronous HTTP layer under ``p2pctl``, the Python client, the operators' API and file transfer.

- `endpoint`: one node's URL, TLS settings and token header, and a single request to it.
- `authority`, `token_authority` and `issuing`: a cluster's CA, the one that its token implies, and their certificates.
  `token_trust` makes a client trust the token's CA, and `token_cache` saves computing it.
- `connection`: requests to a cluster, with failover, retries and idempotency keys.
- `pool`: the open connections that all requests, streams and transfers share.
- `race` and `observations`: the choice among the nodes of a login.
- `events` and `logs`: the two streams, resumed after a lost connection.
- `node_release`: recognizes a node that is too old for this client.
- `link`: bulk transfer of files. `ports`: connections to the ports of jobs.

Errors are those of `coordination.errors`. One rule governs them: once a write may have reached a node, the only error
raised is `OutcomeUnknown`, unless the queue itself reports the outcome.

The layer is here because the operators' API uses it and `coordination` cannot import `p2p`. At start-up it imports only
portable parts of the standard library, so that ``p2pctl`` starts quickly and clients run on any operating system.
"""
