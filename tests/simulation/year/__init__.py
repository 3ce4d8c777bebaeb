"""Simulation of a fleet that runs for a year without an operator.

It joins the real leader and queue of `tests.simulation.learning` with the disks of `tests.simulation.copies`::

    simulation.py  one run. The entry point is Simulation(Plan()).run()
    fleet.py       the jobs.yaml, its programs, and the work that it declares
    nodes.py       a leader with the real loops that copy files, delete results and raise alerts
    machines.py    workers with GPUs, which store outputs and logs
    disks.py       their bytes and inodes
    keeper.py      what a node deletes by itself, with the real node_plan
    faults.py      outages, lost machines, new leaders, steps of the clock and broken deploys
    deploys.py     applies a definition with a new folder
    hoarder.py     a user who fills the disks
    progress.py    checks that work resumes, and that an alert names undone work
    results.py     checks that the fleet has room, and that no file or unfetched result is lost
    growth.py      checks that nothing grows with age
    history.py     checks that the fleet's history is exact and bounded
    bugs.py        faults that are put into the product and must be detected

``python -m tests.simulation.year`` prints a row for each month.
"""
