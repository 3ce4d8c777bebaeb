"""The syntax and rules of single fields of a job, one module per field. `coordination.jobs.job` uses them."""
