"""Everything that a node needs to run jobs. `p2p.loops.worker_pull` drives it, and `p2p.runner` owns the processes.

Start with `lifecycle`, which lists the steps that prepare and finish an `attempt`.

- Before it starts, `machine`, `gpu` and `gangs` find its resources. It gets its `folders`, its `workspace`, its
  `inputs` and its `credentials`, and `prefetching` may have fetched files for it. `launch` and `confinement` describe
  its process.
- While it runs, `to_leader` renews its lease, `snapshots` saves its files, `logs` stores its output, and `disk` keeps
  room for it. `reports` reads its numbers, `inspection` examines its processes, and `hangs` finds out whether it is
  stuck. `task_hosting` starts further processes in it, as for ``srun``.
- When it has exited, `outputs` stores its results.

All calls to the leader use `dispatcher_client` and `leader_errors`. Features take part through `hooks`.

The other modules in this folder are programs. Users, running jobs and running nodes start them by these paths, also
after ``git pull`` has replaced the code, so they must not move.
"""
