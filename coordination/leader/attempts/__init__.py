"""An attempt as the leader sees it, from its claim to its result.

`leasing` grants it a lease, and `heartbeats` renews that. `attempt_reports` and `attempt_notes` record what else its
worker reports, and `hangs` responds if it makes no progress. `results` records how it has finished.
"""
