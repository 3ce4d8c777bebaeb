"""The attempts on this node. Start with `local_job`, which holds its `job_spec` and its `records`.

`phases` lists the states that an attempt goes through. `allocations` tracks what they hold.
`occupancy` and `gpu_faults` relate the state of the GPUs to them.
"""
