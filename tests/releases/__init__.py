"""Runs the black-box tests and documented examples of the earlier releases against this build (docs/testing.md)."""
