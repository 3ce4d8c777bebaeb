"""The sources of alerts that only earlier releases raise. Nothing would clear such an alert if a node restored it."""

RETIRED = frozenset({"pruning"})  # of ``outputs_deleted``, up to 0.6.0
