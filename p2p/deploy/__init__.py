"""Installs, starts, upgrades and stops nodes over SSH, for ``p2pctl fleet``. Start with `orders`.

    new_hosts.py ── advertising.py, inventory_text.py     adds the hosts of ``up HOST…``
    orders.py ── inventory.py     the hosts in hosts.yaml
       │    ├─── package.py       the release to install ── wheels.py (a wheel of the running code)
       │    ├─── credentials.py   chooses the token and the CA
       │    └─── certificates.py  the cluster's CA and certificate renewal
       ├── login.py               the user's context ── addresses.py (where this machine reaches the nodes)
       ├── hand_over.py           saves the data of a host that leaves ── lock_out.py (keeps that host out)
       ├── rolling.py             which node restarts next; a pure function
       ├── tunnel.py              a local port that leads to a live node
       ├── host_pool.py           runs an action on all hosts, with limited concurrency ── uv_python.py
    host.py ── ssh/remote.py ══ SSH ══> onhost/ ── p2p.startup.respawn (restarts the node without systemd)
       └── layout.py              the files that a host should have
    invite.py ══ the cluster's API ══> join.py ── onhost/     a machine that joins without SSH

- A host needs only sshd and Python 3.11, which `up` can install. `onhost` is sent with each command and exchanges JSON
  on stdin and stdout.
- Secrets are sent only on stdin and stdout, into private files. They never appear in arguments, variables or logs.
- The connection may break at any time. A sequence that stops a node is therefore one request, which the host completes
  on its own. The lock against concurrent commands is released with the connection.
- `up` compares hashes and changes only what differs, so it is idempotent and can be repeated after an interruption.

A node imports only `wheels`, and ``p2pctl`` imports the rest only where it is needed, because asyncssh is slow to load.
"""
