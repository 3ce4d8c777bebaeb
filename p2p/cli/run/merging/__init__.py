"""The three stages of `p2p.cli.run.merge`.

`observe` reads the project. `plan` decides on the `actions`, without any I/O. `apply` carries them out, and first
checks that each file is still as it was observed. `databases` recognises the files that only make sense together, and
`moved_versions` keeps what is replaced.
"""
