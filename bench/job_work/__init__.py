"""Counts the work that three nodes do for a job. `counted_node` logs it, and `counts` reads those logs."""
