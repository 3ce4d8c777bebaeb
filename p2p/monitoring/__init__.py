"""Reports on a node: `status` for users and other nodes, `prometheus`, `alerting`, `drift` and `tracing`."""
