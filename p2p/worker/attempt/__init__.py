"""One attempt on this node. Start with `local_job`, which holds its `job_spec` and goes through the `phases`."""
