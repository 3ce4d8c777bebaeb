"""The commands of ``p2pctl``: their flags, help and requests. `p2p.cli.app` has the table of all commands."""
