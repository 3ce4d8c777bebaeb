"""The HTTP API. It parses requests and leaves the work to `coordination.operations` and the dispatcher.

Start with `app`, which assembles the handlers in `routes`. `server` has the code they share and never imports them.
`dashboard` is the web UI. A handler declares its response as `Json[Body]`, and the TypedDict `Body` stands beside the
code that builds it (`coordination.responses`).
"""
