"""Turns a request into the jobs of a Submit command. `submitter` accepts it, and `submission` validates it."""
