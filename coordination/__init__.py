"""Jobs: what they are, which states they pass through, and which node runs them.

The life of a job (`queue.state_machine.EDGES` is the authority)::

    submit ──> waiting ──(time came, dependencies done)──> pending ──(placed)──> claimed ──(process started)──> running
                  ^                                           ^  ^                  │                             │
                  │                                           │  └──── released ────┴──────────── released ───────┤
                  └───────── attempt failed: backoff ─────────┼────────────────────────────────────────────────── ┤
                                                              │                                                   │
      failed, cancelled ──(retried by hand)───────────────────┘        completed | failed | cancelled <───────────┘

Each package imports only from those below it, and its ``__init__`` says where to start reading:

- `leader` accepts submissions, gives jobs to workers, tracks leases and reacts to failing nodes.
- `scheduling` decides which job runs on which node and GPU, and which job is preempted.
- `reads` has the read-only queries of the queue.
- `queue` is the replicated state machine: its commands and its tables.
- `jobs` is the job model: fields, kinds and schedules.
- `findings` has the type and the codes with which checks report a problem.

Above them, `operations` implements every operator request once, for both HTTP and Python. The operators' Python API is
`work_queue`, `unified_queue_populator`, `daemon_manager` and `alerts`, and `live` decides which node it calls.
`unified_queue_populator` also has the populator itself, which the leader runs.
"""
