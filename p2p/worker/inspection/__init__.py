"""Inspects running jobs' `processes`, `waits`, `python_stack` and `ports` for `p2p.loops.process_watch`."""
