"""Compares this project with other job queues in one run: ``python -m bench.peers``.

`__main__` runs the queues alternately and prints the table, and `files` does that for jobs with files on three workers.
Each `with_*` file runs one queue in its own environment, with the settings that its manual recommends for short tasks,
and imports only its neighbours from this project.
"""
