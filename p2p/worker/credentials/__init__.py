"""Gives an attempt its secrets and sealed credentials, and keeps them out of what it reports."""
