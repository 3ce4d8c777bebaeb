"""``p2pctl results``, ``jobs plot`` and ``jobs diff``."""
