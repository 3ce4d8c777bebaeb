"""``p2pctl submit`` and ``rerun``: turn flags and job files into the body of ``POST /jobs``. Start with `command`."""
