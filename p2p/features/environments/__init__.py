"""Builds a job's environment or runs its setup, and gives the result to later jobs (docs/internals/environments.md).

A `recipes.Recipe` is a shell script and the things that define its result. `build` runs it in a copy of the job's
folder, while `read_tracer` records which files it opens. `capture` stores what it changed as a tree, and `install` puts
that into a job's folder. `p2p.features.environments.worker` decides when a result can be reused.
"""
