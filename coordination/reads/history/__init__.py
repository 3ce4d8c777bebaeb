"""Reads the fleet's history (`coordination.queue.history`) for ``GET /history``. Start with `response`."""
