"""Decides what follows a failed attempt. Start with `retry_decision`, for which `attempt_ends` collects the facts."""
