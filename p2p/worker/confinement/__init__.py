"""Decides what a member's job may use on this node. `p2p.runner.confinement` has the kernel enforce it.

`site` is the start: it gives each job its `Reach`, its user's home and its policy. `paths` chooses the host's folders,
`layout` what its mounts must preserve, and `variables` the node's variables that it inherits. `host` finds out what
this machine can enforce, and `gaps` says what stays open. `homes` limits the users' caches.
`p2p.worker.launch.confined_launches` starts a job or a build with its policy.
"""
