"""Reports on a node: `status` for users and other nodes, `prometheus`, `alerting`, `history`, `drift` and `tracing`."""
