"""Brings the files that calls write back to the program. `p2p.client.call_files` finds them in the job.

- `returned_files` decides whether they may replace local files, and writes them.
- `stashed_files` downloads them from a job's outputs. A warm worker sends them itself.
- `p2p.client.call_writes` remembers which local files came from calls, and `p2p.client.earlier_calls` uploads them.
"""
