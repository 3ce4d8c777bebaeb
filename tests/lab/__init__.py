"""The lab: a laptop and several hosts on this machine, set up as users have them.

    laptop  203.0.113.2   the installed package, an ssh key, config/hosts.yaml
       │
    switch ── box-1  203.0.113.11   Debian's Python
           ── box-2  203.0.113.12   Debian's Python
           ── box-3  203.0.113.13   conda-forge's Python

Each machine has its own network, mount, pid, IPC and host-name namespaces, its own disk and its own non-root user. The
switch is connected to nothing else, so no packet leaves the lab. Everything ends with the process that created it.

`lab` has the class that tests use. `machine` is one computer, `disk` its root file system, `network` the switch, and
`packages` the downloads that machines install from. `sites` moves machines far apart, through `delay_line`.
docs/lab.md describes how to use the lab.
"""
