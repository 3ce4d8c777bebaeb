"""``p2pctl fleet``: its flags and output. `p2p.deploy` does the work."""
