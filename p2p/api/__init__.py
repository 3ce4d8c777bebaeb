"""The HTTP API. It parses requests and leaves the work to `coordination.operations` and the dispatcher.

Start with `app`, which assembles the handlers in `routes`. `server` has the code they share and never imports them.
`responses` has the response models for OpenAPI, and `dashboard` is the web UI.
"""
