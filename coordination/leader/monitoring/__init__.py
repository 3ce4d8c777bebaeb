"""What the leader observes about the queue and its attempts, for statistics, events, warnings and alerts."""
