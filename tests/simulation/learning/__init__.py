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
    instances.py     a running service, which follows names, offers its saves and restores snapshots
    operators.py     roll-backs, drops, uploads, marks, pipelines, retries, applies, reverts and steps of the clock
    oracle.py        follows each entry in ledger.py, which has the complete ancestry, and checks these promises:
      promotions.py    no loser is promoted, no winner is lost, and no generation replaces a newer one
      batches.py       a reader of @new gets every batch once, or is told otherwise
      choices.py       an attempt gets what its inputs name, and no descendant of a withdrawn version
      retention.py     what is needed stays, and a definition deletes only with permission
      roll_backs.py    a roll-back takes exactly the descendants, and can be undone
      services.py      a save is published once, a roll-back reaches all its descendants, and no seed is repeated
    deadlines.py     the check that versions and jobs do not pile up
    growth.py        the check that no table grows with time
    bugs.py          faults that are put into the product and must be detected

``python -m tests.simulation.learning`` runs many seeds.
"""
