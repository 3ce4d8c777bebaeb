"""``squeue``, ``sacct``, ``sinfo``, ``scontrol`` and ``scancel``.

`job_fields` and `node_fields` translate records to Slurm's terms, and `columns` applies a format.
"""
