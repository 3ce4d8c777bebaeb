"""Metrics, results and early stopping."""
