"""Compares ``p2pctl run`` with a shell."""
