"""The features that are built on the core, one package each. Each ``__init__.py`` is a map of its feature.

A feature has its routes, commands, loops and worker side in its package. Its job fields, replicated tables and pure
rules are in `coordination`, because every voter must apply the same journal. The core imports no feature, which a
contract in ``pyproject.toml`` enforces. Features may import each other, without cycles.

A feature joins the core through these interfaces:

    p2p.node.feature.NodeFeature    everything that it adds to a node: FEATURE in its node.py, listed in on_node.py
       ├── routes                   handlers with their policies (p2p.api.server.policy), and their state on the app
       ├── loops and metrics        subclasses of p2p.loops.base.Loop, and parts of /metrics
       └── hooks                    steps around an attempt on a worker (p2p.worker.hooks)
    p2p.cli.app                     the table of commands, which imports a module only when its command runs

To add a feature, create its package, and add it to `on_node` and its commands to `p2p.cli.app`. A loop also needs a
name in `coordination.daemon_types`. To remove one, delete the same things. Then regenerate ``docs/reference`` and the
table of routes (``python -m tests.support.route_policies``).

These ``__init__.py`` files import nothing, because ``p2pctl`` and the programs inside jobs must start quickly.
"""
