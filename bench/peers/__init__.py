"""Compares this project with other job queues in one run: ``python -m bench.peers``.

`__main__` runs the queues alternately and prints the table. Each `with_*` file runs one queue in its own environment,
with the settings that its manual recommends for short tasks, and imports only `measured` from this project.
"""
