"""``p2pctl jobs shell``, ``exec``, ``notebook``, ``ssh-config`` and ``ssh-proxy``."""
