"""Inspects the processes of running jobs: what they do, what they wait for, their stacks and their ports."""
