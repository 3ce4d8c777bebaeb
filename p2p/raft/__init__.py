"""The Raft implementation, which elects a leader and replicates the journal, a log of opaque entries.

Start with `replica`, a pure state machine built from `election` and `journal`. It takes `messages` and returns
`effects`, which `driver` executes: `log_writer` persists entries in `storage`, and `state_applier` applies them.
docs/internals/consensus.md explains the design. `p2p.cluster` provides the network and chooses the voters.
"""
