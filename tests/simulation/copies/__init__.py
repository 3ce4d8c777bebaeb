"""Deterministic simulation of where the copies of files go: the real decisions, with modelled disks and links.

::

    scenario.py    the fleet, the workload and the faults of a run, drawn from the seed
    simulation.py  one run. The entry point is Simulation(draw(seed)).run()
    world.py       virtual time, and the true state of the nodes and their disks
    links.py       transfers, which share the rate of their link
    views.py       what a node believes about the others, with the real SiteMap
    votes.py       the leader and the voters, with the real autopilot and a journal without delay
    queue.py       a model of p2p.filestore.copying.queue, with the real assess
    survey.py      a model of the leader's survey, with the real need_of, keepers and next_site_copies
    alerts.py      a model of the alerts about copies
    jobs.py        outputs, snapshots and the definition, with the real completion
    faults.py      outages, reboots, departures, losses and full disks
    checker.py     the invariants. It judges by the true state, and uses none of the decisions
    bugs.py        faults that are put into the real decisions and must be detected

Nothing is polled, so a quiet hour costs no time. ``python -m tests.simulation.copies`` runs many seeds.
"""
