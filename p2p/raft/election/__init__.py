"""Leader election: the bully algorithm decides who campaigns and when, and Raft's votes decide who wins.

The bully algorithm (Garcia-Molina 1982) elects the live process of highest rank, but elects two in a partition. Raft's
election (Ongaro 2014, §3.4, §9.6) is always safe, but has no preferred winner. They are combined like this::

    bully algorithm            here                                             decided by
    ELECTION                   PreVote, sent in order of rank                   rank.py
    ANSWER ("I am higher")     PreVoteReply(granted=False, reason="higher")     core.py: may delay a pre-vote, once
    COORDINATOR                the first Append of the new term                 a majority (`Ballot`)

::

             deadline passed              a majority grants              a majority votes
    follower ───────────────> pre-candidate ───────────────> candidate ───────────────────> leader
        ^      (term unchanged)     │     (term + 1, own vote fsynced)     │                │
        └──────── rejected, or a leader is heard, or a higher term ───────────┴── no majority ─┘
                                                                                 for an election timeout

A voter casts one vote per term, and persists it before sending it. It never votes for a candidate whose log is behind,
nor during a leader's lease unless that leader requested the election. Priority can only delay an election.
Among voters of equal priority, distance.py prefers those near a majority. impairment.py lowers the priority of a voter
that is short of disk space or far behind in applying the journal.
docs/internals/consensus.md gives the reasons.
"""
