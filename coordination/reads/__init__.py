"""Read-only queries of the queue, and the reports that are derived from them."""
