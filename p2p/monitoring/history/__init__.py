"""The leader's part of the fleet's history (`coordination.queue.history`). Start with `recorder`."""
