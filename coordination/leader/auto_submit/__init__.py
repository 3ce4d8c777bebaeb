"""The rules for the jobs that the cluster submits itself: populated kinds, training loops and schedules.

The class `Populator` is not here, but in `coordination.unified_queue_populator`. Start there.
`p2p.loops.queue_populator` calls it periodically on the leader, and each call uses these modules:

1. `training_loops` advances each training loop by the step that `iterations` chooses.
2. `standing` reads from the queue how many jobs each kind has, and how many versions its trigger has not used.
3. `population` decides from these counts which jobs are missing. `delays` says how long to wait after failures.

`health` has the types in which the populator reports on itself. `schedules` is independent of the populator, and
submits the job of each schedule when it is due.
"""
