"""Detects problems of nodes, and words their alerts. Loops call these modules."""
