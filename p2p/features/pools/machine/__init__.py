"""What runs on a pool's machine, after the join command has downloaded the leader's release
(`p2p.features.pools.joining`).

    install.py       uses the join token, and replaces the process with the supervisor
       └── release_cache.py   the virtual environments, which machines with a common file system share
    supervisor.py    runs the node, says why it did not start, and leaves nothing behind
       └── node_files.py      the settings and credentials

`install` and what it imports run in the machine's own Python, so they use only the standard library.
"""
