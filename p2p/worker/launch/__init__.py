"""Describes an attempt's process to the runner: its command, variables, user and mounts. Start with `start_specs`."""
