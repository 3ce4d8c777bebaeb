"""``python -m p2p.reference`` writes the pages of docs/reference that are made from the code.

    http-api.md   from the declarations of the handlers (`p2p.api.server.operation`), like ``/openapi.json``
    settings.md   from the models of cluster.yaml and jobs.yaml, and the flags
    events.md     from the table beside the names of the events (`coordination.events`)

Decides how these pages look; their descriptions are in the code that they describe. A test fails when a page is out of
date.
"""
