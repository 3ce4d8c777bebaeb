"""The worker's side of snapshots: when they are taken, how they reach other nodes, and which one an attempt gets.

`p2p.snapshots` captures and restores the files. The modules here add what needs the node's other attempts, other nodes
or the leader. The rest of the worker calls `job_snapshots`, so read that first.

- For a capture, `possible_writers` finds the job's processes, and `metrics` gets its metrics. `snapshot_copies` sends
  the snapshot to another node, and offers it to the leader.
- For a restore, `restoring` chooses and downloads a snapshot. `resume_with` adds the job's arguments for resuming, and
  `same_path` keeps the absolute paths in its checkpoints valid. `resume_check` then observes whether the program uses
  them.
"""
