"""Measures how much of its time a training job uses productively under faults, in the lab. Needs root.

Two PyTorch jobs and a Gloo gang of two nodes run with default settings. Each gets one fault per period: a power cut, a
spinning hang, a lost GPU or a crash. *Goodput* is the undisturbed time of the steps that a job has kept at the end,
divided by the elapsed time. The jobs then finish at full speed, and the weights that the user fetches must equal those
of a run without the cluster.

With ``--large``, two jobs get one power cut each. One has a 2 GB checkpoint, and packages that the next host lacks.

With ``--slow-link``, the jobs and faults are the usual ones, but every host downloads at 100 Mbit/s. Each job saves
120 MB into a new folder every 30 s and keeps the last two, so a copy takes a third of the time between saves. Each
member of the gang saves one half.

`schedule` plans the faults, `cluster` runs the jobs of ``project/``, and `faults` injects the faults. All of them write
to the `record`, from which `account` computes the figures.

Usage: python -m bench.goodput [--minutes N] [--every MINUTES] [--seed N] [--release COMMIT] [--large | --slow-link]
                               [--report FILE]
"""
