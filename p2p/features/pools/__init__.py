"""Pools rent machines from Slurm, Kubernetes or a cloud while jobs wait, and release them when they are idle.

`coordination.pools` has the records and makes the decisions. This package does the I/O around them
(docs/internals/pools.md). Start with `loop`.

    node.py                 what pools add to a node: the loop, the routes and the metrics
    loop.py                 the leader's iteration: gather facts, decide, commit, act
       ├── store.py         the records of pools and machines
       ├── observer.py      the queue and the nodes, as the decision needs them
       └── provider_calls.py ── providers/     request, list and delete machines
    routes.py               /pools ── settings.py (what an admin can set), report.py (what a user sees)
    cost_routes.py          /costs, from the attempts that ran on the machines
    join_routes.py          /join/pool ── joining.py and join_line.py (the join command), node_options.py,
                            node_certificate.py
    report_routes.py        /join/pool/report, where a machine says why it cannot join
    machine/                what runs on a rented machine: it installs the release and supervises the node
    commands/               p2pctl nodes pools, and the costs in p2pctl nodes gpus --usage

The core knows only that a node can belong to a pool (the setting and the label ``pool``), which affects where jobs and
files are placed.
"""
