"""Turns a request into the jobs of a Submit command. `submission` is the place to start reading."""
