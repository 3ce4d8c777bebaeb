"""Puts a state of a job's files into the node's store, and leaves the job its disk space. Read `into_store` first.

`mirror` copies the files, and `lending` lends the large ones instead. `files` builds the trees, with `result_tree` for
those that users download. `saves` measures how much space the program needs, which the worker keeps free.
"""
