"""Deterministic simulation of fleets that learn: the real leader and queue, with modelled machines and operators.

::

    scenario.py      the size of the fleet and the rates of the faults, drawn from the seed
    simulation.py    one run. The entry point is Simulation(draw(seed, seconds)).run()
    world.py         the random numbers, the transcript and the tasks, on the event loop of virtual_time.py
    definitions.py   the generated jobs.yaml files and their changes
    journal.py       a model of Raft, which loses leaders at any call
    replica.py       a second real queue, whose tables must equal the leader's
    leaders.py       the real dispatcher, populator, scheduler, applier and loops of three nodes
    machines.py      workers, which run the models of programs.py and get lost
    operators.py     roll-backs, uploads, pins, retries, new definitions and steps of the clock
    oracle.py        checks each entry against ledger.py, by the rules of inputs.py and publications.py
    deletions.py     checks what an entry deletes, by the rules of keeping.py
    deadlines.py     what the leader must do soon, such as submitting a due trigger
    growth.py        the check that no table grows with time
    bugs.py          faults that are put into the product and must be detected

``python -m tests.simulation.learning`` runs many seeds.
"""
