"""The program that runs fleet operations on a host, using only the standard library of Python 3.11.

`p2p.deploy.host` sends it over SSH with each request, and `loader` runs it from memory. `program` reads
requests as JSON lines, ``{"op": …, "host": {…}, …}``. For each it prints any number of ``{"say": text}``, then
``{"done": …}`` or ``{"failed": message, "hint": …}``.

    program.py ──> inspection.py     the host's current state and credentials ──> token.py
              ├──> apparmor.py       the profile that allows user namespaces on Ubuntu
              ├──> erasure.py        deletes the credentials and the queue after a removal
              ├──> installation.py   a virtual environment per release
              ├──> lifecycle.py      starts, stops and restarts the node ──> service_managers.py
              ├──> node_client.py    HTTP requests to the host's node
              ├──> reachability.py   tests addresses between hosts
              └──> order_lock.py     excludes concurrent commands

Apart from the systemd unit and that profile, all files are in the folder DIR:

    releases/NAME/     a virtual environment; `.complete` is written last
    python/            a Python that uv installed, if the host had no suitable one
    current            a symlink to a release, replaced atomically
    config/            cluster.yaml, token, env, resources.yaml, and any ca.pem and node.pem; all 0600
    fleet/             keeper.py, and `run`, which execs the node
    run/               wanted, and the lock files keeper.lock, order and installing
    data/NODE  logs/   written by the node
"""
