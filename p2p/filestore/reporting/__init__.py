"""Tells the leader what this node has: `report_schedule` paces the reports of trees, and `cache_reports` sends those
of the cache."""
