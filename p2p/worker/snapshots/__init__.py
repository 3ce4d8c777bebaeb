"""Consistent snapshots of the files that a running job writes, and their restoration before its next attempt.

Everything here blocks; `p2p.worker.agent.job_snapshots` schedules it. docs/internals/snapshots.md describes the design.
"""
