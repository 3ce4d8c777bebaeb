"""Every alert that a node can raise, declared once. docs/reference/alerts.md is generated from these entries.

`coordination.alerts.AlertBook` takes an alert's severity and source from its entry, and `coordination.troubles` its
rank. Names and sources never change, because nodes of different versions exchange them.
"""

from __future__ import annotations

from collections.abc import Iterable
from string import ascii_uppercase
from typing import Literal, NamedTuple, NewType, get_args

from coordination.findings.finding import Finding, Level

AlertName = NewType("AlertName", str)  # comes from an entry, so that mypy rejects an undeclared name
Severity = Literal["info", "warning", "critical"]
SEVERITIES: tuple[Severity, ...] = get_args(Severity)
INFO, WARNING, CRITICAL = SEVERITIES
UNRANKED = 16
# The sources whose alerts belong to the current leader. All other alerts belong to the node that raised them.
SHARED = frozenset({
    "queue", "cordon", "node", "members", "other_code", "work", "files", "archive", "retention", "operator", "pools",
    "snapshots",
})  # fmt: skip


class AlertType(NamedTuple):
    """An entry of the catalogue."""

    pattern: str  # the name; a suffix in capitals is a placeholder for the subject
    source: str  # the check that raises it; `AlertBook.reconcile` updates all alerts of one source together
    rank: int  # among alerts of equal severity; a cause has a lower rank than its effects
    severity: str
    escalates_after_seconds: float | None  # after this time the alert is one level more severe
    meaning: str
    remedy: str

    @property
    def name(self) -> AlertName:
        """The name without its subject, such as ``disk_low`` or ``node_dead:``."""
        return AlertName(self.pattern.rstrip(f"{ascii_uppercase}."))

    def about(self, subject: str) -> AlertName:
        return AlertName(self.name + subject)


# fmt: off
VOTES_LOST = AlertType("votes_lost", "cluster", 0, CRITICAL, None,
    "A majority of the voters have lost their disks, so no leader can be elected.",
    "[Recover the cluster](../runbooks/P2P_ORCHESTRATOR_OPERATIONS.md#permanent-loss-of-quorum).")
NO_LEADER = AlertType("no_leader", "leader", 1, CRITICAL, None,
    "This voter has seen no leader for `alerts.no_leader_seconds` (30).", "Restart or reconnect the missing voters.")
DIVERGED = AlertType("diverged", "cluster", 2, CRITICAL, None,
    "The copies of the queue on two voters differ.", "Replace the voter whose copy is wrong.")
CLONED_DISK = AlertType("cloned_disk", "cluster", 2, CRITICAL, None,
    "Two running nodes have the same disk id.", "Stop the clone and start it with `--adopt`.")
DISK_LOW = AlertType("disk_low", "disk", 3, CRITICAL, None,
    "Free disk space is below `queue.min_free_disk_mb`, or fewer than 10,000 inodes are free (a tenth on a small "
    "disk). A leader hands over to a voter with room, and rejects submissions while there is none.",
    "Free space with `p2pctl jobs rm` or `p2pctl nodes clean`.")
NODE_REFUSED = AlertType("node_refused:NODE", "members", 4, WARNING, None,
    "A node cannot join because it was removed, or because of its token, its clock or an old release.",
    "Stop a removed node, or run `p2pctl nodes readmit`. Correct any other cause on that node.")
CLOCK_OFF = AlertType("clock_off:NODE", "members", 4, WARNING, None,
    "A node's clock differs from that of most other nodes by more than 10 s.", "Set the clock.")
NODE_DEAD = AlertType("node_dead:NODE", "node", 5, CRITICAL, None,
    "A worker or voter is frozen, has exited or is unreachable. The message lists its GPUs and jobs. Nodes beyond the "
    "first 20 share `node_dead:*`. A spot node counts only while it is a voter.", "Restart or remove the node.")
NODE_CORDONED = AlertType("node_cordoned:NODE", "cordon", 6, CRITICAL, None,
    "A node was cordoned temporarily, because several jobs in a row failed there and succeeded elsewhere.",
    "Repair the node, then run `p2pctl nodes uncordon`.")
OTHER_CODE = AlertType("other_code", "other_code", 7, INFO, 600,
    "Nodes with the same version run different code.", "Install the same code, or run `p2pctl fleet upgrade`.")
JOBS_FILE_INVALID = AlertType("jobs_file_invalid", "members", 7, WARNING, None,
    "A node's jobs.yaml has become invalid or unreadable. The message has the line. The node keeps what it has read.",
    "Correct the file. Without an applied definition, the node cannot start with it.")
JOBS_FILE_DIFFERS = AlertType("jobs_file_differs", "members", 7, INFO, 600,
    "An edit of a node's jobs.yaml is not in force: the node has not read it, the node does not vote, or a definition "
    "was applied before the edit. Comments, descriptions and layout do not count.",
    "Run `p2pctl jobs apply`. Without an applied definition, you can instead copy the file to the voters and restart "
    "their `queue_populator`.")
VOTERS_DIFFER = AlertType("voters_differ", "members", 7, INFO, 600,
    "A voter's jobs.yaml, `RINGRIFT_<KIND>_TIMEOUT` or [cluster-wide setting](#cluster-wide-settings) differs from the "
    "leader's, and would take effect after a change of leader.", "Give every voter the same configuration.")
TIMEOUT_IGNORED = AlertType("timeout_ignored", "members", 7, INFO, 600,
    "A node's `RINGRIFT_<KIND>_TIMEOUT` has no effect, because the applied definition has another timeout.",
    "Apply a file with that `timeout_seconds`, or restart the node without the variable.")
CONFINEMENT_OPEN = AlertType("confinement_open", "members", 15, WARNING, None,
    "On some nodes, a member's job can reach a program that would run commands outside its confinement.",
    "[Close the socket](../concepts/confinement.md#what-stays-open), or accept the risk with "
    "`p2pctl cluster confinement allow NODE`.")
NODE_LACKS = AlertType("node_lacks:NODE", "work", 8, INFO, 600,
    "Jobs run elsewhere because a node lacks a program or module.", "Install it, or cordon the node.")
RUNNER_TOO_OLD = AlertType("runner_too_old", "runner", 9, WARNING, None,
    "The node takes no jobs, because its runner is older than the previous release. The runner's jobs continue.",
    "Wait until they have finished, or requeue them with `p2pctl nodes drain --deadline 0 --wait` and then `undrain`.")
DAEMON_FAILED = AlertType("daemon_failed:DAEMON", "daemon", 9, CRITICAL, None,
    "A background loop crashed five times in a row.", "Fix the cause, then run `p2pctl nodes daemons start`.")
DAEMON_STOPPED = AlertType("daemon_stopped:DAEMON", "stopped_daemon", 9, INFO, 600,
    "A background loop that jobs depend on was stopped by hand.", "Run `p2pctl nodes daemons start` on that node.")
POPULATOR_STALLED = AlertType("populator_stalled", "work", 14, INFO, 600,
    "A kind, loop or schedule is paused, cannot be submitted, or waits for a reader of its versions. Or a series keeps "
    "failing. Or the leader's populator is stopped, or is switched off although the applied definition needs it.",
    "See [the runbook](../runbooks/WORK_QUEUE_STALLS.md#pattern-4-the-populator-does-not-run).")
KIND_FAILING = AlertType("kind_failing:KIND", "work", 13, INFO, 600,
    "Five jobs in a row have failed of a kind that defines its command, or of one combination of its `vary`. Or a "
    "populated kind has [stayed undone](../operating/alerts.md#recurring-work) for two days. The message has the "
    "cause.", "See [the runbook](../runbooks/WORK_QUEUE_STALLS.md#pattern-3-every-job-fails).")
NOT_LEARNING = AlertType("not_learning:KIND", "work", 13, INFO, 600,
    "Recurring jobs complete, but [keep repeating their outputs](../operating/self-play.md#watch-it), or the last 20 "
    "have not passed their `publish_if`. The message has what they reached.",
    "Give players a `populate.seed_param`. For a gate, check the training and the threshold.")
SERVICE_FAILING = AlertType("service_failing:JOB", "work", 13, INFO, 600,
    "A service [does not start with the current version](../guides/services.md#serve-the-newest-model) of an input. "
    "The message says whether the earlier one is still served.",
    "Read the log that the message names. Then publish another version, or roll back.")
VERSIONS_MISSED = AlertType("versions_missed:KIND", "work", 13, INFO, 600,
    "In the last day, a recurring job got a window from which `keep` had deleted versions: `@new` after its kind was "
    "absent or rolled back, or a period such as `@last30d`.", "Raise the `keep` of the kind that publishes the name.")
SCHEDULE_FAILING = AlertType("schedule_failing:SCHEDULE", "work", 13, INFO, 600,
    "Three runs in a row have failed or were skipped, or the schedule has "
    "[stayed undone](../operating/alerts.md#recurring-work) for two days. The message has the cause.",
    "Correct the cause, or cancel the job that does not finish. The next successful run clears the alert.")
LOOP_FAILING = AlertType("loop_failing:LOOP", "work", 13, INFO, 600,
    "Three iterations in a row have failed, or the loop has [stayed undone](../operating/alerts.md#recurring-work) for "
    "two days. The message has the cause.",
    "See [the runbook](../runbooks/WORK_QUEUE_STALLS.md#pattern-3-every-job-fails).")
GPU_ERROR = AlertType("gpu_error", "gpu", 10, WARNING, None,
    "The node cannot read its GPUs, or new processes cannot use them. It offers none.",
    "See the [GPU runbook](../runbooks/CLUSTER_GPU_STUCK.md).")
POOL_UNRELEASED = AlertType("pool_unreleased:POOL", "pools", 10, WARNING, 3600,
    "A machine of a pool has been due for release for a minute, and still costs money. Its provider does not delete "
    "it, or its node cannot hand over its files.", "Correct the cause in the message, or delete the machine yourself.")
POOL_PAUSED = AlertType("pool_paused:POOL", "pools", 9, WARNING, None,
    "A [pool](../concepts/pools.md#failures) has paused itself, because its machines failed three times in a row. The "
    "message has their reasons and their cost.", "Fix the cause, then run `p2pctl nodes pools resume`.")
POOL_FAILING = AlertType("pool_failing:POOL", "pools", 10, WARNING, None,
    "A machine of a [pool](../concepts/pools.md#failures) did not start or join, or may never leave Slurm's queue, or "
    "the provider has not listed its machines for a minute. The message has the reason.", "Fix the cause, then run "
    "`p2pctl nodes pools resume`.")
POOL_BUDGET = AlertType("pool_budget:POOL", "pools", 10, WARNING, None,
    "A pool has spent 80% of its budget. At 100% it requests no more nodes.", "Raise it with `p2pctl nodes pools set`.")
FITS_NOWHERE = AlertType("fits_nowhere", "work", 11, INFO, 600,
    "Jobs fit on no known node. Jobs that wait for a cordoned or draining node, or for one that has been silent "
    "for less than an hour, do not count.", "Add a suitable node, or resubmit with lower requirements.")
SLOW_PLACEMENT = AlertType("slow_placement", "work", 12, WARNING, None,
    "The scheduler overlooked a job for 30 s, and a fallback without its indexes started it. The alert "
    "stays active for an hour.", "Report it as a bug.")
HUNG_JOBS = AlertType("hung_jobs", "work", 13, INFO, 600,
    "A job has made no progress for far longer than ever before.", "Read the evidence with `p2pctl why`.")
SILENT_JOBS = AlertType("silent_jobs", "work", 13, INFO, 600,
    "A job has been inactive for an hour, or for 10 minutes if it holds GPUs.", "Inspect it with `p2pctl why`.")
STUCK_JOBS = AlertType("stuck_jobs", "queue", 13, WARNING, None,
    "More than 10 running jobs are inactive.", "List them with `p2pctl jobs stuck`.")
FAILURE_RATE = AlertType("failure_rate", "queue", 14, WARNING, None,
    "At least 10 jobs finished in the last hour, and more than half failed.", "List the errors with "
    "`p2pctl jobs failures`.")
TIME_SINCE_COMPLETION = AlertType("time_since_completion", "queue", 15, WARNING, None,
    "Jobs are pending and none has completed for 30 minutes.", "Find the cause with `p2pctl cluster doctor`.")
QUEUE_DEPTH = AlertType("queue_depth", "queue", 15, WARNING, None,
    "More than 1,000 jobs have been pending for over an hour.", "Add nodes.")
NO_WORKER = AlertType("no_worker", "work", UNRANKED, INFO, 600,
    "Jobs are pending and no node accepts work.", "Check `p2pctl nodes`, then start or uncordon a worker.")
FILES_LOST = AlertType("files_lost", "files", UNRANKED, CRITICAL, None,
    "Every copy of some outputs, snapshots, logs, inputs or named files is gone.",
    "See [Lost files](../concepts/files.md#lost-files).")
FILES_FEW_COPIES = AlertType("files_few_copies", "files", UNRANKED, WARNING, None,
    "Named files or a job's files have had too few copies for five minutes. Critical if a named file has no copy.",
    "Add nodes or free disk space.")
FILES_IN_ONE_PLACE = AlertType("files_in_one_place", "files", UNRANKED, WARNING, None,
    "For five minutes, all copies of some files have been at one [site](../concepts/cluster.md#sites) or on one "
    "machine, although the cluster has another.",
    "Free disk space at the other site, or wait until its link has caught up.")
FILES_OVER_SHARE = AlertType("files_over_share", "file_store", UNRANKED, WARNING, None,
    "Files that are still needed have exceeded `files.disk_share` of the disk for five minutes.",
    "Free space with `p2pctl jobs rm` or `p2pctl files drop`.")
SNAPSHOTS_FAILING = AlertType("snapshots_failing", "snapshots", UNRANKED, WARNING, 3600,
    "For 30 s, the snapshots of a running job could not be stored or got no second copy, usually because a node is "
    "[full](../concepts/files.md#when-disks-are-full). An interruption would lose the job's recent work.",
    "Free space with `p2pctl jobs rm` or `p2pctl files drop`, raise `files.disk_share`, or add a node.")
SPACE_RUNNING_OUT = AlertType("space_running_out", "retention", UNRANKED, WARNING, None,
    "The disks' bytes or inodes, or the limit of 100,000 versions, will be used up within a week. Or the disks are "
    "[nearly full](../concepts/files.md#when-disks-are-full), and the largest users get no new jobs.",
    "Fetch results, free space with `p2pctl jobs rm` or `p2pctl files drop`, set the kind's `keep`, or add a node.")
ARCHIVE_FAILING = AlertType("archive_failing", "archive", UNRANKED, WARNING, 3600,
    "Two consecutive writes to [the archive](../operating/backup.md#continuous-archive) failed, or the store has not "
    "responded for ten minutes.", "Restore the leader's access to `archive.url`.")
ARCHIVE_INCOMPLETE = AlertType("archive_incomplete", "archive", UNRANKED, WARNING, 3600,
    "Files cannot be archived because no node provides them.", "Restart the nodes that store them.")
ARCHIVE_NOT_PRUNED = AlertType("archive_not_pruned", "archive", UNRANKED, WARNING, 3600,
    "Old objects cannot be deleted from the archive.", "Check the permissions of the store.")
ARCHIVE_DIFFERS = AlertType("archive_differs", "archive_setting", UNRANKED, WARNING, None,
    "This node's archive is not written, because the leader has another `archive.url` or none.",
    "Use the same `archive.url` on all nodes.")
GPU_UNHEALTHY = AlertType("gpu_unhealthy_UUID", "gpu", UNRANKED, WARNING, None,
    "A GPU is faulty and is not offered to jobs.", "Reset or replace the GPU, then restart the node.")
GPU_CUDA = AlertType("gpu_cuda", "gpu", UNRANKED, WARNING, None,
    "CUDA fails on the node, but may work with the libraries of a job's image. The GPUs are still offered.",
    "See the [GPU runbook](../runbooks/CLUSTER_GPU_STUCK.md#nvml-does-not-respond).")
GPU_EXCESS = AlertType("gpu_memory_JOB.ATTEMPT", "gpu", UNRANKED, WARNING, None,
    "A job uses more GPU memory than it was granted.", "Request more, or set `work.gpu_memory_policy` to `kill`.")
GPU_LEFTOVERS = AlertType("gpu_leftovers", "gpu", UNRANKED, WARNING, None,
    "Processes of finished jobs still hold a GPU.", "The node kills them. If they survive, reset the GPU.")
STOOD_STILL = AlertType("stood_still", "pause", UNRANKED, INFO, None,
    "The node was frozen for at least 5 s and has resumed.", "Check the kernel log of the machine.")
SPOT_NOTICES = AlertType("spot_notices", "spot_notices", UNRANKED, WARNING, None,
    "The cloud's [metadata service](../operating/pools.md) has given no usable response for three minutes.",
    "Check `spot_notices.provider` and the node's access to the service.")
TLS_EXPIRES = AlertType("tls_expires", "tls", UNRANKED, CRITICAL, None,
    "The node's certificate expires within 14 days.", "[Renew the certificate](../operating/tls.md).")
TLS_FILES = AlertType("tls_files", "tls", UNRANKED, CRITICAL, None,
    "The new certificate files are invalid, so the node keeps its old certificate.", "Correct the files.")
TOKEN_OUTDATED = AlertType("token_outdated", "token", 4, WARNING, None,
    "The cluster token was rotated while the node was down, and the node cannot fetch the new one.",
    "Put the new token in the node's token file and restart it.")
# fmt: on
CATALOGUE = tuple(value for value in tuple(globals().values()) if isinstance(value, AlertType))


def entry_of(name: str) -> AlertType | None:
    """Returns the entry that declares an alert, or None for an alert of an operator or of a later release."""
    for entry in CATALOGUE:
        if name == entry.pattern or (entry.name != entry.pattern and name.startswith(entry.name)):
            return entry
    return None


def alert_finding(name: AlertName, says: str, fix: str = "") -> Finding:
    """The result of a check that raises the alert `name`."""
    return Finding(name, Level.PROBLEM, says, fix)


def as_alerts(findings: Iterable[Finding]) -> dict[AlertName, str]:
    """Maps each alert's name to its message, for `AlertBook.reconcile` and the API. The `findings` must come from
    `alert_finding`."""
    return {AlertName(finding.code): finding.as_alert() for finding in findings}
