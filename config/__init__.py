"""The settings of a node, and readers for the YAML and JSON that people write. `settings` reads cluster.yaml; the kinds
of jobs are read by `coordination.jobs.kinds`."""
