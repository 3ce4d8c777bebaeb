"""The demo: three local nodes train a game player, and the leader is killed during training.

The demo starts the nodes (`cluster`), submits the `examples.learner` loop, follows it over HTTP and writes an HTML
`report`. Ctrl-C stops it, and the next run resumes. However it exits, `cleanup` stops its processes.
"""
