"""``/results``, ``/curves`` and ``/jobs/{id}/reports``."""
