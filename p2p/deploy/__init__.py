"""``p2pctl fleet``: installs, starts, upgrades and stops nodes on many hosts over ssh. This side decides which host is
changed, when, and whether at all. How it is done is decided on the host.

    p2pctl fleet up ── cli.py ── orders.py ── inventory.py     config/hosts.yaml: who the hosts are
                                    │    ├─── package.py       what is installed there: this p2pctl, as a wheel
                                    │    └─── certificates.py  the cluster's own CA, and whose certificate is due
                                    │
                                    ├── rolling.py             which node restarts next: a pure function of the state
                                    ├── tunnel.py              a local port that leads to any host with a live node
                                    ├── host_pool.py           the same action on all hosts, so many at a time
                                    │
      one host:                 host.py ── remote.py ══ ssh ══> onhost/      installs, starts, asks the node
                                    ├───── openssh.py                └─ respawn.py   restarts the node without systemd
                                    ├───── probe.py
                                    └───── service.py

Four decisions explain the rest:

- **A host needs only sshd and Python 3.11.** The program that works there (`onhost`) uses nothing but the standard
  library and is sent with each order. It reads orders from its standard input and answers on its standard output, both
  as JSON.
- **Secrets travel on standard input only**, into files that nobody else can read. No command line, no environment, no
  log and no answer has the token or a key in it.
- **Whoever gives an order may lose the connection.** Whatever would leave a node stopped is one order, which the host
  carries out to its end by itself. The lock that keeps a second order away from the hosts ends with the connection.
- **A host is asked before it is changed.** `up` compares what is there with what should be, by hash, and changes only
  what differs. So a second `up` changes nothing, and one that broke off half way is simply given again.

Only `p2p.cli` imports this package, and only for ``fleet``, because asyncssh is slow to load.
"""
