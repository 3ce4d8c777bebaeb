"""Placement: which job runs on which node and GPU, and which job is preempted. No module here does any I/O.

Start with `planner`. It takes *lanes* (pending jobs with equal requirements) and the free capacity of the nodes, and
returns assignments, reservations and preemptions:

1. `fair_share` orders the groups, `stages` the kinds, and `shelves` finds the next lane that could use free capacity.
2. `fit` decides whether a job fits a node. `candidates` keeps the nodes that fit, ranked by `scoring`.
3. `reservations` holds capacity for a job that fits nowhere yet, based on `running_usage`.
4. `wall_time` keeps jobs off nodes that leave too soon, and `own_nodes` keeps them off pool nodes that are not needed.
5. `gangs` keeps the members of a gang on nodes that can connect to each other, according to `routes`.
   `architectures` keeps them on one kind of processor.
6. `components` decides which copies of a job with components the planner sees (`component_lanes`), with `packing`.

`pending_reasons` explains why a job waits. `failing_nodes` and `blame` decide whether a node causes failures, and
`safety_net` detects jobs that the planner's indexes have overlooked.

Read next: `coordination.leader.term.rounds` calls the planner and journals its decisions. docs/concepts/scheduling.md
describes the behaviour that users see.
"""
