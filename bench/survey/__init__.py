"""Times the finished features through curl, p2pctl, Python and the dashboard: ``python -m bench.survey``.

`table` lists the subjects and their rows. Each subject gets a new cluster at its usual size, and another at ten times
that size. A row's figures are the CPU time of the nodes and their runners without their idle use, the CPU time of the
client, and memory: the client's peak, and the most that a node has added. The jobs' own programs are not counted.

A write runs once. Reads take two turns, and the lower time counts. A row's score is its worst figure divided by
its target (`rows.Result.score`), so a score above 1 is a miss.

The data is in memory by default, so the figures leave out the time that a disk would need.
"""
