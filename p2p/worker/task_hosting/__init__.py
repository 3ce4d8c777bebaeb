"""Starts processes inside a running job, on any of its nodes.

A `host.TaskHost` runs within the job on each node. Its *tasks* are therefore processes of the job: they have its user,
files and memory limit, and end with it. A client controls them with the messages of `wire`, over any byte stream.
Nothing here is specific to Slurm.
"""
