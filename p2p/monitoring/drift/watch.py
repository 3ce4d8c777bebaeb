"""Sends this node's report to the leader. On the leader, collects the reports and compares them.

A node reports when its configuration or the leader changes, so a steady cluster sends almost nothing, and gossip
carries nothing. Untrusted nodes and those of pools are not compared, because they never lead, and no operator edits
their files.
"""

from __future__ import annotations

import asyncio
import contextlib
import fnmatch
import os
import time
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Annotated
from weakref import WeakValueDictionary

from typing_extensions import TypedDict

from config import units
from config.settings import Settings
from coordination.alert_catalogue import AlertName
from coordination.errors import Refused
from coordination.jobs.kinds import Kinds
from coordination.leader.dispatcher import Dispatcher
from coordination.responses import says
from p2p.cluster.cluster import Cluster
from p2p.cluster.leader_tracker import KnownLeader
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.monitoring.drift import differences, values
from p2p.monitoring.drift.differences import Difference, DriftCause, DriftComparison
from p2p.monitoring.drift.jobs_file import JobsFile
from p2p.monitoring.drift.report import ConfigurationReport, FileState
from p2p.monitoring.drift.scopes import TIMEOUT_VARIABLES
from p2p.monitoring.drift.values import Outline
from p2p.monitoring.status.node_info import CODE
from p2p.system.ids import node_of
from p2p.worker.machine.job_environment import can_run_example

READ_SECONDS = 0.5  # a file on a hanging mount must not delay the other alerts
SEND_SECONDS = 2.0
RESEND_SECONDS = 600.0  # the leader forgets the report of a node that has left


class Drift(TypedDict):
    differences: list[Difference]
    not_compared: Annotated[list[str], says("live nodes that have just started")]


class DriftWatch:
    def __init__(
        self,
        settings: Settings,
        cluster: Cluster,
        dispatcher: Dispatcher,
        peers: PeerClient,
        is_untrusted: Callable[[str], bool],
    ) -> None:
        self._settings, self._cluster, self._dispatcher, self._peers = settings, cluster, dispatcher, peers
        self._is_untrusted = is_untrusted
        self._can_run_example = can_run_example(settings.jobs_file) if settings.populator.enabled else None
        self._values, self._timeouts = values.of_settings(settings, os.environ), timeouts(os.environ)
        self._file, self._file_state = JobsFile(settings.jobs_file, settings.data_dir, CODE), FileState()
        self._reading: asyncio.Future[FileState] | None = None
        self._sent: tuple[KnownLeader, ConfigurationReport] | None = None
        self._sent_at = 0.0
        self._reports: dict[str, tuple[int, ConfigurationReport]] = {}  # with the term in which each arrived
        self._outlines: WeakValueDictionary[str, Outline] = WeakValueDictionary()  # equal files are stored once

    async def report_to_leader(self) -> None:
        if self._settings.untrusted or self._settings.pool is not None:
            return
        report, leader = await self._own_report(), self._cluster.leadership.leader
        is_known = self._sent == (leader, report) and time.monotonic() - self._sent_at < RESEND_SECONDS
        if is_known or leader.address is None or leader.node == report.node:
            return
        try:
            await self._peers.call(
                "POST", leader.address, "/peer/config", report.model_dump(), seconds=SEND_SECONDS, patient=True
            )
        except (PeerUnreachable, PeerRefused):
            return  # the next iteration retries
        self._sent, self._sent_at = (leader, report), time.monotonic()

    def receive(self, report: ConfigurationReport) -> None:
        """Raises Refused if the sender must retry."""
        self._dispatcher.check_leads()
        if report.node not in self._cluster.names():
            raise Refused(409, f"{report.node} is not known as a member yet")
        report.read = self._outlines.setdefault(report.read.digest, report.read)
        if on_disk := report.file.outline:
            report.file.outline = self._outlines.setdefault(on_disk.digest, on_disk)
        self._reports[report.node] = self._cluster.leadership.leader.term, report

    async def alerts(self) -> dict[AlertName, str]:
        causes, _ = await self._compare()
        return differences.alerts(causes)

    async def status(self) -> Drift:
        causes, not_compared = await self._compare()
        return {"differences": differences.listed(causes), "not_compared": not_compared}

    async def _compare(self) -> tuple[dict[DriftCause, list[str]], list[str]]:
        """Returns the nodes of each difference, and the nodes whose report is missing."""
        own = await self._own_report()
        reports, missing = self._current_reports()
        if self._dispatcher.definitions.unreadable:  # the populator reports that
            return {}, missing
        kinds, applied = self._dispatcher.kinds, self._dispatcher.definitions.applied
        comparison = DriftComparison(
            leader=own,
            voters={node_of(voter) for voter in self._cluster.view().config.voters},
            kinds=kinds,
            outline=await asyncio.to_thread(_outline, kinds),
            applied_ms=applied.at_ms if applied is not None else None,
            has_pools=bool(self._cluster.pool_nodes()),
        )
        return await asyncio.to_thread(comparison.causes, [own, *reports]), missing

    def _current_reports(self) -> tuple[list[ConfigurationReport], list[str]]:
        """The reports of the other live nodes, and the names of those that have none."""
        term, names = self._cluster.leadership.leader.term, set(self._cluster.names())
        self._reports = {node: kept for node, kept in self._reports.items() if node in names and kept[0] == term}
        reports, missing = [], []
        for member in self._cluster.members():
            is_exempt = member.meta.get("pool") or self._is_untrusted(member.node)
            if is_exempt or not member.state.here or member.node == self._settings.node_id:
                continue
            _, report = self._reports.get(member.node, (term, None))
            if report is not None and report.code == member.meta.get("code"):
                reports.append(report)
            else:
                missing.append(str(member.node))
        return reports, sorted(missing)

    async def _own_report(self) -> ConfigurationReport:
        return ConfigurationReport(
            node=self._settings.node_id,
            code=CODE,
            file=await self._check_file(),
            read=await asyncio.to_thread(_outline, self._dispatcher.definitions.from_file),
            can_run_example=self._can_run_example,
            timeouts=self._timeouts,
            settings=self._values if self._cluster.has_copy() else {},
        )

    async def _check_file(self) -> FileState:
        """Uses one thread at a time. Returns the previous state while a read is slow."""
        if self._reading is None:
            now_ms = self._dispatcher.now_ms()
            self._reading = asyncio.get_running_loop().run_in_executor(None, self._file.check, now_ms)
        reading = self._reading
        await asyncio.wait([reading], timeout=READ_SECONDS)
        if reading.done() and reading is self._reading:
            self._reading = None
            self._file_state = reading.result()
        return self._file_state


@lru_cache(maxsize=2)  # the file as read, and the applied definition
def _outline(kinds: Kinds) -> Outline:
    return values.outline(kinds.catalogue)


def timeouts(environment: Mapping[str, str]) -> dict[str, float]:
    """The seconds of each RINGRIFT_*_TIMEOUT. A variable that holds no duration belongs to another program."""
    found = {}
    for name in fnmatch.filter(environment, TIMEOUT_VARIABLES):
        with contextlib.suppress(units.InvalidValue):
            found[name] = units.seconds(environment[name])
    return found
