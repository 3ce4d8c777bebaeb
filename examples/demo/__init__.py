"""The demo: three nodes on this machine make a player stronger, and one of them is killed meanwhile.

It starts the nodes as a person would (`cluster`), submits the loop of `examples.learner` once, watches it over HTTP and
ends with a page (`report`). Ctrl-C stops it; a second start goes on. However it exits, `cleanup` stops its processes.
"""
