"""Builds the replicated queue: the peer client, cluster membership, the Raft driver, the reader and the dispatcher."""

from __future__ import annotations

import asyncio
import random
import secrets
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from coordination.errors import OutcomeUnknown, Refused
from coordination.jobs.kinds import Kinds
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.queue_stats import QueueStats
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from coordination.scheduling import quotas
from coordination.scheduling.planner import PlanPolicy
from p2p.access import confinement, untrusted
from p2p.access.records import AccessRecords
from p2p.access.sealed_values import SealedValues
from p2p.access.secret_keys import DataKeys
from p2p.access.secrets import Secrets
from p2p.cluster.cluster import Cluster, ClusterCallbacks
from p2p.cluster.membership.member import State
from p2p.cluster.peer_client import PeerClient
from p2p.cluster.releases import voters_of
from p2p.node import credentials, start_kinds
from p2p.node.leadership_change import LeadershipChange
from p2p.node.parts import NodeParts, log, version
from p2p.raft.driver import Driver, NotLeader, Stopped, Unknown, boot_seconds, die
from p2p.raft.election.rank import WAN, Timers
from p2p.raft.recovery import mark_suspect, open_stores, state_path
from p2p.raft.replica import Replica
from p2p.raft.storage import Loaded
from p2p.system.ids import Index, NodeId

HIDDEN_PRIORITY = -10_000  # a voter that accepts no connections leads only until another voter can


async def open_queue(node: NodeParts) -> None:
    """Opens the journal and the queue state, which is restored from a snapshot if it is corrupt."""
    settings = node.settings
    node.peers = PeerClient(
        node.token.current,
        node.client_tls,
        node=settings.node_id,
        on_rotated=partial(credentials.on_rotated, node),
    )
    await node.peers.start()
    node.on_stop.append(node.peers.stop)
    kinds = await start_kinds.read(node)
    node.journal, loaded, state = await asyncio.to_thread(
        open_stores, settings.data_dir, NodeId(settings.node_id), adopt=settings.adopt
    )
    node.state = state
    node.queue_stats = QueueStats(lambda: state.pending_total, node.clock.now_ms)
    node.bus.subscribe(node.queue_stats.on_events, joined=True)
    node.cluster = _make_cluster(node, loaded)
    node.driver = node.cluster.driver = _make_driver(node, loaded, state)
    node.on_stop.append(lambda: asyncio.to_thread(node.driver.stop))
    await _start_reader(node)
    node.dispatcher = _make_dispatcher(node, state, kinds)
    node.access = AccessRecords(settings.data_dir, node.dispatcher, node.leadership, node.peers, node.cluster_id)
    node.access.subscribe(
        lambda: node.dispatcher.placement.set_quotas(node.access.copy.version, node.access.all(quotas.KIND))
    )
    await asyncio.to_thread(node.access.load)
    keys = DataKeys(node.token)
    node.secrets = Secrets(node.access, keys)
    node.sealed_values = SealedValues(node.access, node.dispatcher, keys)
    node.leadership_change = LeadershipChange(
        node.driver,
        node.dispatcher,
        node.leadership,
        node.alerts,
        node.notifier,
        node.clock.now_ms,
        before_leading=partial(confinement.turn_on_if_unset, node.access, node.dispatcher),
    )


async def join_cluster(node: NodeParts) -> None:
    """Joins or founds a cluster. A sole voter is elected immediately, so its dispatcher must already exist."""
    await node.cluster.start(node.driver)
    node.driver.start()
    node.on_stop += [node.cluster.stop, node.cluster.resign]
    is_stopping = node.founding_objection and not node.cluster.cluster
    if not node.settings.peers and not is_stopping:
        await node.leadership_change.wait_for_first(node.cluster.is_sole_voter, node.shutdown)


def _make_cluster(node: NodeParts, loaded: Loaded) -> Cluster:
    def on_rejected(why: str) -> None:
        log.critical("stopping: %s", why.partition("\n")[0])  # `main` prints all of it
        node.rejection = why
        if node.settings.cluster.lost_seconds is not None:
            node.lost = why
        node.shutdown.request()

    return Cluster(
        node.settings,
        loaded.identity,
        port=node.port,
        peers=node.peers,
        leadership=node.leadership,
        bus=node.bus,
        clock=node.clock,
        version=version(),
        callbacks=ClusterCallbacks(
            on_leadership_gained=lambda: node.leadership_change.on_gained(),  # noqa: PLW0108 - it is created later
            on_leadership_lost=lambda: node.leadership_change.on_lost(),  # noqa: PLW0108
            meta=node.info.meta,
            capabilities=node.info.capabilities,
            alert=lambda name, message: node.alerts.update(name, message, node.clock.now_ms()),
            refused=on_rejected,
            removed=partial(credentials.on_removed, node),
            broken=die,  # the supervisor restarts the node, and its jobs continue under the runner
        ),
        tls=node.client_tls,
        founding_objection=node.founding_objection,
    )


def _make_driver(node: NodeParts, loaded: Loaded, state: QueueState) -> Driver:
    def on_fatal(why: str) -> None:
        if "corrupt" in why.lower() or "malformed" in why.lower():
            mark_suspect(node.settings.data_dir)  # the next start restores the state from a snapshot
        die(why)

    policy = node.settings.cluster
    timers = WAN if policy.profile == "wan" else Timers()
    if policy.preempt:
        timers = replace(timers, preempt_steady=policy.preempt_after_seconds)
    else:
        timers = replace(timers, preempt_steady=float("inf"), preempt_longest=float("inf"))
    replica = Replica(
        loaded.identity.voter,
        loaded.hard_state,
        loaded.start,
        applied=Index(state.applied_index),
        now=boot_seconds(),
        draw=random.Random(secrets.randbits(64)).random,  # noqa: S311 - jitter, not secrets
        timers=timers,
        priority=node.settings.priority if node.cluster.address is not None else HIDDEN_PRIORITY,
    )
    return Driver(
        replica,
        node.journal,
        state,
        on_events=node.bus.publish,
        send=node.cluster.send,
        on_role=node.cluster.role_changed,
        download=node.cluster.download,
        state_path=state_path(node.settings.data_dir),
        snapshots=node.cluster.snapshots,
        snapshot_entries=policy.snapshot_entries,
        keep_entries=policy.keep_entries,
        on_fatal=on_fatal,
    )


async def _start_reader(node: NodeParts) -> None:
    """Starts the thread that runs all read-only queries of the queue."""
    thread = ThreadPoolExecutor(1, thread_name_prefix="reader")
    reader = await asyncio.wrap_future(thread.submit(QueueReader, str(state_path(node.settings.data_dir))))
    node.read = lambda question: thread.submit(reader.asked(question))

    def stop() -> None:
        thread.submit(reader.close).result()
        thread.shutdown()

    node.on_stop.append(lambda: asyncio.to_thread(stop))


def _make_dispatcher(node: NodeParts, state: QueueState, kinds: Kinds) -> Dispatcher:
    queue, placement = node.settings.queue, node.settings.placement
    preempt_after_ms = round(placement.preempt_after_seconds * 1000)
    return Dispatcher(
        journal=node.driver,
        is_confirmed=node.driver.is_confirmed,
        state=state,
        read=node.read,
        kinds=kinds,
        clock=node.clock,
        bus=node.bus,
        lease_ms=round(queue.lease_seconds * 1000),
        suspect_ms=round(min(2 * queue.heartbeat_seconds, (queue.heartbeat_seconds + queue.lease_seconds) / 2) * 1000),
        max_unfinished=queue.max_unfinished,
        translate=_as_queue_error,
        policy=PlanPolicy(preempt_gap=placement.preempt_gap, preempt_after_ms=preempt_after_ms),
        group_weights=placement.group_weights,
        address_of=lambda name: _host_of(node, name),
        members=node.cluster.names,
        remoteness=node.cluster.network.remoteness,
        unresponsive=lambda: {member.node for member in node.cluster.members() if member.state is not State.ALIVE},
        pool_nodes=node.cluster.pool_nodes,
        untrusted_nodes=lambda: node.access.all(untrusted.KIND),
        voters=lambda: voters_of(node.cluster),
        secrets=lambda: node.secrets,
        credentials=lambda: node.sealed_values,
        on_trouble=lambda name, why: node.leadership_change.on_cordoned(name, why),  # noqa: PLW0108 - it is created later
    )


def _host_of(node: NodeParts, name: str) -> str:
    """Returns the host at which other machines reach the named node, or 127.0.0.1 if it is unknown."""
    address = node.cluster.address if name == node.settings.node_id else None
    if address is None and node.cluster.knows(name):
        address = node.cluster.address_of(NodeId(name))
    if address:
        return address.rpartition(":")[0].strip("[]")
    capacity = node.dispatcher.rounds.capacities.get(
        name
    )  # an outbound-only node may still be reached by its neighbours
    return capacity.host if capacity is not None and capacity.host else "127.0.0.1"


def _as_queue_error(error: Exception) -> Exception:
    """Translates the journal's errors into those that callers of the queue handle."""
    match error:
        case NotLeader() | Stopped():
            return Refused(503, f"{error}; nothing was done")
        case Unknown():
            return OutcomeUnknown(f"{error}; retry with the same idempotency key")
    return error
