"""Puts a state of a job's files into the node's store, and leaves the job its disk space. Read `capture` first.

`staging` copies the files, `lending` lends the large ones instead, and `files` builds the trees. `saves` measures how
much space the program needs, which `own_copies` keeps free.
"""
