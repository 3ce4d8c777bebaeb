"""Empties a node that leaves the cluster: `evacuation` copies its needed trees, and `handover` its environments."""
