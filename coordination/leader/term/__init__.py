"""The leader's state in memory, which each term builds from scratch.

`leases` says which worker has which attempt, and `endings` which given-up attempts may still be running. Workers'
claims wait in `rounds`, which keeps room for `expected_jobs` and asks for `route_checks`. `coordination.leader.core`
holds this state, so nothing here imports it.
"""
