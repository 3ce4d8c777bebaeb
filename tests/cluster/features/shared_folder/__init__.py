"""A followed folder behaves like a shared folder, for programs that know nothing of the cluster.

`plans` draws a learner and its players from a seed, and `programs/` has their code. `project` writes and observes them.
They run in `one_folder`, and on a `fleet` of real nodes.
"""
