"""Which of the previous leader's alerts about work a new leader cannot judge yet.

Some alerts rest on what a leader has observed, and a new one has observed nothing. It keeps them until it has had the
time to see the same problem, so that they are not cleared and raised again.
"""

from __future__ import annotations

from coordination import alert_catalogue as catalogue
from coordination.alerts import AlertBook
from coordination.daemon_types import DaemonState
from coordination.leader.auto_submit.health import PopulatorHealth
from coordination.leader.dispatcher import Dispatcher
from coordination.scheduling.failing_nodes import WINDOW_MS
from coordination.scheduling.safety_net import REPORTED_MS

REPORTS_SECONDS = 90.0  # by this time in a term, the workers have reported their capacities, files and hung jobs


def undecided(dispatcher: Dispatcher, alerts: AlertBook, populator: PopulatorHealth, stuck_seconds: float) -> set[str]:
    """`stuck_seconds` is how long a job must be inactive to be reported."""
    led_seconds, now = dispatcher.led_for_seconds(), dispatcher.now_ms() / 1000

    def lacks_evidence(name: str, since: float) -> bool:
        match catalogue.entry_of(name):
            case catalogue.KIND_FAILING | catalogue.LOOP_FAILING:
                return False  # the queue has their evidence
            case catalogue.POPULATOR_STALLED if _awaits_turn(populator, now - led_seconds):
                return True
            case catalogue.SILENT_JOBS if led_seconds < stuck_seconds + REPORTS_SECONDS and _has_idle_job(dispatcher):
                return True
            case catalogue.SLOW_PLACEMENT:
                return max(now - since, led_seconds) < REPORTED_MS / 1000
            case catalogue.NODE_LACKS:
                return led_seconds < WINDOW_MS / 1000
        return led_seconds < REPORTS_SECONDS

    return {name for name, since in alerts.inherited().items() if lacks_evidence(name, since)}


def _awaits_turn(populator: PopulatorHealth, term_began: float) -> bool:
    details = populator["details"]
    is_running = details["enabled"] and details["daemon"] is DaemonState.RUNNING
    return is_running and (details["last_populate_time"] or 0) < term_began


def _has_idle_job(dispatcher: Dispatcher) -> bool:
    """Whether a job has shown no activity since the first reports of this term."""
    reported_at = dispatcher.mono_ms() - (dispatcher.led_for_seconds() - REPORTS_SECONDS) * 1000
    return any(lease.alive_at <= reported_at for lease in dispatcher.leases.by_job.values())
