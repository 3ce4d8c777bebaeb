"""Sends alerts to webhooks and to a command."""
