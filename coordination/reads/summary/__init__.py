"""The answer to "what happened?": `compute` condenses the history into a `response`, and `screen` shows that as text.

Both are pure. Nodes and ``p2pctl`` use the same `screen`. `names` reads the one thing that the history lacks, which is
the current version of each name.
"""
