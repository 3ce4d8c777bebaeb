"""The handlers of the HTTP API, one module per topic. `p2p.api.app` registers them; `jobs` is a typical example."""
