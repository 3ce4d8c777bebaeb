"""A service is a named job that is restarted until it is cancelled. Users reach it by port forwarding.

The guide is docs/guides/services.md. The leader has the node of each running service probe it, and keeps the result in
the attempt's lease. The job's record then says whether the service is ready, and where. Start with `loop`.

    node.py                 what services add to a node: the loop and the routes
    loop.py                 on the leader, one probing task for each running service
    routes.py               /services/{name}, and /peer/ready (the probe, on the service's node)
    commands.py             p2pctl jobs port-forward, for a service or any other job
       └── forward.py       follows a service to the node on which it is ready

`coordination.jobs.values.services` defines the name and the probe, `coordination.queue.retry` restarts a service,
`coordination.leader.auto_submit.service_updates` keeps it on its current model, `coordination.reads.job_names` finds it
by name, and `coordination.leader.sources.ended_services` passes its files to its replacement. The core carries the
forwarded bytes (`p2p.api.routes.jobs.ports`), because the Python client needs that too.
"""
