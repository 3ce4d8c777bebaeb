"""The types of the responses to workers and of a job's spec."""
