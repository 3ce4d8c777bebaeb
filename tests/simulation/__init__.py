"""Deterministic simulation of a cluster: the real cores in one thread, with faulty disks, network and clocks.

::

    profile.py     the faults, their intensity and the number of voters, drawn from the seed (swarm testing)
    schedule.py    one run: start, faults, healing, an exam and final checks. The entry point is run_seed()
    world.py       the event heap, virtual time, random streams and the network
    node.py        one process: a real Replica and the four duties of p2p.raft.driver
    dispatcher.py  the leader's work: claims, leases and repair of the voter set
    disk.py        a node's disk. Its state machine is model.py, or real.py for the real queue and leases
    requests.py    clients, workers and their requests
    forward.py     request forwarding, a small model of p2p.api.server.forward
    nemesis.py     random faults. exams.py has scripted faults in a healthy cluster, with recovery deadlines
    checkers.py    safety invariants, as small classes that receive events and do not depend on the simulator
    watch.py       feeds the checkers from the actual disk contents
    bugs.py        classic bugs that are injected into the real classes and must be detected
    churn.py       nodes that join and leave, with real gossip and autopilot. The scenarios are in test_churn.py
                   and test_voter_sites.py
    sites.py       voters that are far apart, over a model of TCP. The scenarios are in test_sites.py
    copies/        a separate simulator of where the copies of files go
    campaign.py    runs many seeds on all cores. shrink.py minimizes a failing one

A schedule is a seed and a profile, and always produces the same events regardless of PYTHONHASHSEED. Run it with
scripts/simulate. Failing seeds are replayed from tests/seeds, and test_found_bugs.py has minimal reproductions.
"""
