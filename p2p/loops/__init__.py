"""A node's background loops: one subclass of `base.Loop` per module, named after its `DaemonType`. Only `access` has
two. The loops of a feature and of `p2p.monitoring.alerting` are in those packages.

A loop decides when something happens. The rules are in `coordination`, `p2p.worker` and `p2p.filestore`.
`p2p.node.daemons` builds and starts the loops. Start with `base`, and then read the three that move jobs:
`queue_populator` has them submitted, `worker_pull` runs them, and `job_reaper` gives up the attempts that are lost.
"""
