"""What notifications add to a node: their routes, and the leader's loop that sends them."""

from __future__ import annotations

from coordination.daemon_types import DaemonType
from p2p.access import users
from p2p.features.notifications import routes
from p2p.features.notifications.destinations import Destinations
from p2p.features.notifications.loop import JobNotificationsLoop
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts


def _register(node: NodeParts) -> None:
    destinations = Destinations(node.settings, lambda user: node.access.get(users.EMAIL, user))
    loop = JobNotificationsLoop(node.dispatcher, destinations, node.settings.node_id)
    node.dispatcher.hooks.describe_notify.append(destinations.describe)
    node.state.on_notification = loop.on_added
    node.leadership_change.on_leading = loop.poke
    node.access.subscribe(loop.poke)  # a user may have added an address
    node.on_stop.append(destinations.close)
    node.add_daemon(DaemonType.JOB_NOTIFICATIONS, loop)


FEATURE = NodeFeature(routes=[routes.routes], register=_register)
