"""Decides where a user's notifications go.

Only the operator's settings name URLs, commands and servers. A user chooses nothing but e-mail addresses: those in the
job's `notify`, or else the stored one, or else the user's name at `smtp.user_domain`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from config.email_address import is_address
from config.settings import Settings
from coordination.jobs.values import notify
from p2p.monitoring.alerting.delivery.channel import Sink
from p2p.monitoring.alerting.delivery.mail import Mail
from p2p.monitoring.alerting.delivery.notifier import command_sinks, webhook_sinks

EMAIL, WEBHOOKS, COMMAND = "email", "webhooks", "command"
SET_ADDRESS = "set one with p2pctl jobs notify --email ADDRESS"

Wanted = tuple[str | None, tuple[str, ...]]  # a job's user and its `notify`


class NotificationDestination(NamedTuple):
    """`channel` is a word of the setting `alerts.job_channels`."""

    channel: str
    sink: Sink

    @property
    def server(self) -> str:
        """What this destination has in common with others that are unreachable when it is."""
        return EMAIL if self.channel == EMAIL else self.sink.name


class NotificationRoutes(NamedTuple):
    """The destinations of one notification, and why an e-mail that the user may expect cannot be sent."""

    destinations: list[NotificationDestination]
    problems: list[str]


class Destinations:
    """`stored` returns a user's access record of the kind `p2p.access.users.EMAIL`."""

    def __init__(self, settings: Settings, stored: Callable[[str], Mapping[str, Any] | None]) -> None:
        alerts = self._alerts = settings.alerts
        self._smtp, self._stored = settings.smtp, stored
        sinks = {WEBHOOKS: webhook_sinks(alerts), COMMAND: command_sinks(alerts)}
        self._shared = [
            NotificationDestination(name, sink) for name in sinks if name in alerts.job_channels for sink in sinks[name]
        ]
        self.has_email = settings.smtp.host is not None and EMAIL in alerts.job_channels

    def of(self, user: str | None, words: Sequence[str] = ()) -> NotificationRoutes:
        """The routes of a job with this user and this `notify`."""
        named = notify.addresses(words)
        if not self.has_email:
            is_expected = named or not self._shared or self._stored(user or "")
            problem = "the cluster has no mail server" if self._shared else "the cluster has no notification channel"
            return NotificationRoutes(self._shared, [f"{problem} (docs/guides/schedules.md)"] if is_expected else [])
        addresses = named or self._own_address(user)
        if not addresses:
            advice = SET_ADDRESS if user else "add one to notify"
            return NotificationRoutes(self._shared, [f"{user or 'the job'} has no e-mail address; {advice}"])
        problems = {address: self.rejection(address) for address in addresses}
        mails = [
            NotificationDestination(EMAIL, Mail(self._smtp, address, timeout_seconds=self._alerts.timeout_seconds))
            for address, problem in problems.items()
            if not problem
        ]
        return NotificationRoutes([*mails, *self._shared], [problem for problem in problems.values() if problem])

    def rejection(self, address: str) -> str:
        """Why users may not have e-mail sent to this address, or an empty string."""
        allowed = [domain.lower() for domain in self._smtp.allowed_domains]
        if not allowed or address.partition("@")[2].lower() in allowed:
            return ""
        return f"{address} is not in an allowed domain ({', '.join(allowed)})"

    def describe(self, wanted: Iterable[Wanted]) -> dict[str, list[str]]:
        """The fields for the response to a submission of such jobs."""
        all_routes = [self.of(user, words) for user, words in wanted]
        warnings = [
            f"notify: {'no e-mail is sent' if routes.destinations else 'no notification can be sent'}: {problem}"
            if not any(destination.channel == EMAIL for destination in routes.destinations)
            else f"notify: {problem}"
            for routes in all_routes
            for problem in routes.problems
        ]
        channels = {destination.channel for routes in all_routes for destination in routes.destinations}
        return {"notify_channels": sorted(channels), "warnings": list(dict.fromkeys(warnings))[:10]}

    async def close(self) -> None:
        for destination in self._shared:
            await destination.sink.close()

    def _own_address(self, user: str | None) -> list[str]:
        if (record := self._stored(user or "")) is not None:
            return [record["address"]]
        address = f"{user}@{self._smtp.user_domain}"
        return [address] if user and self._smtp.user_domain and is_address(address) else []
