"""The journal, which is Raft's log of opaque entries (Ongaro 2014).

An entry is *committed* once a majority of voters have it on disk. A single voter runs the same code with a majority of
one::

    propose(body) ──> append ──> persist (fsync, group commit) ──> commit (majority) ──> apply ──> respond
    snapshot (backup of the applied state) ──> compact the log up to it

Tests check after every step that entries are append-only within a term, that commit_index never exceeds what a majority
has on disk, that applied <= commit <= last, and that compaction never passes a durable snapshot.

`core` has the rules, `log` the in-memory log and `progress` the leader's view of a follower. `snapshot` copies and
restores the applied state, and `checkpoints` makes it durable.
"""
