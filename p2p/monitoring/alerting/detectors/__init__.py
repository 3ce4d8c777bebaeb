"""Detects problems of nodes and writes their alert messages. `p2p.monitoring.alerting.health_monitor` is the main
caller."""
