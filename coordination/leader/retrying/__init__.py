"""What follows a failed attempt. Start with `retry_decision`."""
