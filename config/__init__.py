"""Node settings, and parsers for hand-written YAML and JSON. Job kinds are loaded by `coordination.jobs.kinds`."""
