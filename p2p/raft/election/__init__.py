"""Leader election: the bully algorithm decides who stands and when, Raft's votes decide who wins.

Theory of operation. The bully algorithm (Garcia-Molina 1982) elects the live process of highest rank, but it takes a
silent process for a dead one, so in a partition it elects two. Raft's election (Ongaro 2014, §3.4, §9.6) is safe
whatever the network does, but does not care who wins. The two are combined like this::

    bully algorithm            here                                             who decides
    ELECTION                   PreVote, sent by the voter whose turn it is      rank.py: when to stand
    ANSWER ("I am higher")     PreVoteReply(granted=False, reason="higher")     core.py: may delay a pre-vote, once
    COORDINATOR                the first Append of the new term                 the votes (`Ballot`), by majority

::

             deadline passed               a majority grants              a majority votes
    follower ───────────────> pre-candidate ───────────────> candidate ───────────────────> leader
        ^            (term unchanged)  │        (term + 1, own vote fsynced)  │                │
        └──────── refused, or a leader is heard, or a higher term ────────────┴── no majority ─┘
                                                                                  heard for E

Invariants: one vote a term, durable before it is sent; no vote for a candidate whose log is behind, whatever its
priority; no vote inside a live leader's lease unless that leader asked for the election; priority can only delay. What
each of them prevents: docs/internals/consensus.md.

`core.py` decides and counts votes; `rank.py` has the order in which voters stand, and the timers. The term and
the persisted vote belong to `p2p.raft.replica`.
"""
