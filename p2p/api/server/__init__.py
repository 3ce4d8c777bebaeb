"""The code that handlers share. Start with `context`, which gives them access to the node's parts.

A request passes through `listener`, `security` and, if it is for the leader, `forward`. Each route declares a `policy`,
which is its role and the node that serves it. `operation` declares a handler's parameters for `bodies` and `openapi`,
and `errors` builds error responses. Costly requests take `turns`.
"""
