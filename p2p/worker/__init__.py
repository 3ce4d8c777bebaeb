"""Everything that a node needs to run jobs. `p2p.loops.worker_pull` drives it, and `p2p.runner` owns the processes.

Start with `lifecycle`, which lists the steps that prepare and finish an `attempt`. `machine` and `gpu` find the
resources for it. `agent` builds its `folders` and its `workspace`, and talks to the leader. `launch` and `confinement`
describe its process. While it runs, `snapshots` saves its files, `reports` reads its numbers, `inspection` examines its
processes, and `hangs` finds out whether it is stuck. `steps` runs the job steps of ``srun``. Features take part through
`hooks`, and share `leader_errors` with these packages.

The other modules in this folder are programs. Users, running jobs and running nodes start them by these paths, also
after ``git pull`` has replaced the code, so they must not move.
"""
