"""Two programs that `p2p.features.environments` runs in a build.

A running node starts them by these paths, also after ``git pull`` has replaced its code, so they must not move.
"""
