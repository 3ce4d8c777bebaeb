"""Sends the notifications of jobs that have `notify`, through the channels of `p2p.monitoring.alerting.delivery`.

The queue records which notifications are due (`coordination.queue.tables.notifications`). On the leader, `destinations`
decides where each one goes, and `sender` delivers it and journals the outcome.
"""
