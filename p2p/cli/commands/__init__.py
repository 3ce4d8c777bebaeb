"""The commands for nodes, files, schedules and the cluster. `p2p.cli.app` has the table of all commands."""
