"""Detects configuration that is not in force, or that would change with the leader. Read `watch` first.

`scopes` says which settings matter, and `jobs_file` monitors a node's jobs.yaml. Both are reduced to comparable
`values`, which a node sends to the leader as a `report`. The leader finds the `differences`.
"""
