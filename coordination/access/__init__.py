"""Who may do what in a shared cluster. docs/security.md has the threat model, and `p2p.access` the node's side."""
