"""The part of Slurm compatibility that runs inside a job. `p2p.features.slurm.commands` has the commands that talk to a
node.

``sbatch`` submits a job whose command is ``p2p-batch`` (`batch`), described by its field ``slurm``
(`coordination.jobs.values.slurm`). On the first node, ``p2p-batch`` runs the script and a `controller`, which gives
each step its share of the `allocation`. ``srun`` asks the controller for a step, and starts its tasks through it.
`p2p.worker.task_hosting` runs the tasks on each node.

No node process takes part, so steps continue while nodes restart. ``srun`` starts often, so its modules import only the
standard library, and not asyncio.
"""
