"""``p2pctl submit`` and ``rerun``: turn flags and job files into the body of ``POST /jobs``, and send it.

Start with `command`. Flags and job files are read by `p2p.jobfile`.
"""
