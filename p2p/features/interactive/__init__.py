"""Shells, commands, ssh and notebooks inside a job."""
