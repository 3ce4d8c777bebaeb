"""A node's settings, as one frozen object. Flags override the environment, which overrides the file.

A setting is a flag or a key in ``cluster.yaml``. Only a few also have an environment variable, because those are hard
to discover and to validate. An unknown key is an error that suggests the closest known one.
"""

from __future__ import annotations

import argparse
import contextlib
import ipaddress
import os
import re
import socket
import urllib.parse
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    FiniteFloat,
    IPvAnyNetwork,
    SecretStr,
    field_validator,
    model_validator,
)

from config import documents, email_address, typed
from config.access import DEFAULT_PORT, WORKER_PREFIX, SettingsError, read_secrets, read_token, with_home
from config.documents import Document, Unreadable
from config.typed import InvalidField
from coordination.migrations.settings import upgraded

ROOT = Path(__file__).resolve().parent.parent
WRITABLE = ":rw"  # after an entry of `work.shared_paths`
NODE_ID = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$")
POOL_NAME = r"^[a-z]([a-z0-9-]{0,22}[a-z0-9])?$"

ADDRESS = re.compile(r"^(\[[0-9a-fA-F:.]+\]|[A-Za-z0-9._-]+):(\d{1,5})$")
HOST = re.compile(r"[A-Za-z0-9._-]+|(?:[0-9a-fA-F]*:){2,}[0-9a-fA-F.]*")
MAX_PEERS = 64
MAX_WEBHOOKS = 8

# Flags that are settings of the same name.
FLAGS = (
    "node_id", "host", "port", "advertise", "peers", "voter", "priority", "adopt", "data_dir", "log_dir",
    "resources", "worker", "spot", "tls_cert", "tls_key", "tls_ca",
)  # fmt: skip


def _absolute(path: Path, *, follow_links: bool = False) -> Path:
    """Expands a path and anchors it at the current directory. Raises ValueError."""
    try:
        full = with_home(path).absolute()
    except FileNotFoundError:
        raise ValueError("is a relative path, and the current directory has been deleted") from None
    return Path(os.path.realpath(full)) if follow_links else full


def _shared_path(entry: str) -> str:
    path = entry.removesuffix(WRITABLE)
    if not path.startswith(("/", "~")) or ":" in path:
        raise ValueError(f"{entry!r} must be an absolute path, with {WRITABLE} at its end if jobs may write there")
    return str(_absolute(Path(path))) + entry[len(path) :]


def _node_name(value: str) -> str:
    if not NODE_ID.fullmatch(value):
        raise ValueError("use letters, digits, '.', '_' and '-', at most 63, beginning with a letter or digit")
    return value


# Paths are made absolute because links, jobs and the runner use them from other directories. Symlinks are resolved only
# for directories: a link to a file may be repointed later, for example when a certificate is renewed.
OwnPath = Annotated[Path, AfterValidator(_absolute)]
OwnFolder = Annotated[Path, AfterValidator(lambda path: _absolute(path, follow_links=True))]
NodeName = Annotated[str, AfterValidator(_node_name)]
EmailAddress = Annotated[str, AfterValidator(email_address.checked)]
Domain = Annotated[str, Field(pattern=f"^{email_address.DOMAIN}$")]


class Section(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)


class QueueSettings(Section):
    """Leases, size limits and retention of the job queue."""

    lease_seconds: FiniteFloat = Field(
        30, gt=1, description="time without a heartbeat after which a job's lease expires"
    )
    heartbeat_seconds: float = Field(5, gt=0.05, description="interval at which a worker renews its leases")

    @model_validator(mode="before")
    @classmethod
    def _heartbeat_follows_lease(cls, values: Any) -> Any:
        """A shorter lease also makes heartbeats more frequent, unless they are set."""
        if isinstance(values, dict) and "lease_seconds" in values:
            with contextlib.suppress(TypeError, ValueError):  # field validation reports the error
                return {"heartbeat_seconds": min(5.0, float(values["lease_seconds"]) / 6), **values}
        return values

    @model_validator(mode="after")
    def _leases_outlive_heartbeats(self) -> QueueSettings:
        if self.heartbeat_seconds * 2 > self.lease_seconds:
            raise ValueError(
                f"heartbeat_seconds ({self.heartbeat_seconds:g}) must be at most half of lease_seconds "
                f"({self.lease_seconds:g}), or leases would expire between two heartbeats"
            )
        return self

    max_unfinished: int = Field(2_000_000, ge=1, description="limit on unfinished jobs; further submissions get 429")
    keep_finished: int | None = Field(
        None,
        ge=0,
        description="number of finished jobs to keep; older ones are deleted with their files, unless they are "
        "pinned or have unfetched results; null: 200,000, plus all jobs that have outputs",
    )
    keep_finished_hours: FiniteFloat | None = Field(
        None,
        gt=0,
        description="how long unpinned finished jobs are kept; their results go with them, even if never fetched; "
        "null: 14 days, except that jobs with outputs stay",
    )
    min_free_disk_mb: int = Field(256, ge=0, description="free disk space below which submissions get 507")


class WorkerSettings(Section):
    """Limits and retention for the jobs that run on this node."""

    max_jobs: int = Field(256, ge=1, le=10_000, description="maximum number of concurrent jobs on this node")
    job_user: str | None = Field(
        None,
        pattern=r"^[^\s\x00]+$",
        description="Unix user that jobs run as, on a root node; null: the node's user. Jobs get its home and groups, "
        "and the umask 022. Input URLs must name an HTTP server or cloud storage",
    )
    shared_paths: tuple[Annotated[str, AfterValidator(_shared_path)], ...] = Field(
        (), description="folders that confined jobs may read; with `PATH:rw` they may also write"
    )
    claim_wait_seconds: float = Field(20, gt=0, le=60, description="how long a request for work waits for a job")
    log_cap_mb: int = Field(
        16,
        ge=1,
        description="size limit of each job log; beyond it, the newest half is kept; "
        "a job of `p2pctl run` gets 64 times as much, up to 1 GiB",
    )
    drain_on_sigterm: bool = Field(
        False, description="treat SIGTERM as a machine shutdown: finish or requeue jobs before the node stops"
    )
    notice_seconds: float = Field(
        30, gt=0, le=86_400, description="time limit of the drain after SIGTERM or before `ends_at`"
    )
    ends_at: FiniteFloat | None = Field(
        None, gt=0, description="unix time at which this machine ends; the node leaves `notice_seconds` earlier"
    )
    memory_policy: Literal["off", "warn", "kill"] = Field(
        "kill", description="action when a job exceeds its memory limit (see `memory_headroom`)"
    )
    memory_headroom: float = Field(
        1.0, ge=1, le=100, description="a job's memory limit divided by `requires.memory_mb`"
    )
    memory_cgroup: bool = Field(True, description="enforce memory limits with cgroups if possible, else by polling")
    container_engine: Literal["auto", "docker", "podman", "apptainer", "none"] = Field(
        "auto", description="engine for jobs with an `image`; auto: the first of these that works"
    )
    keep_folders: int = Field(10_000, ge=0, description="number of finished attempts' directories to keep")
    keep_folders_hours: float = Field(24 * 7, gt=0, description="how long finished attempts' directories are kept")
    keep_folders_disk_share: float = Field(
        0.2, gt=0, le=1, description="fraction of the disk for finished attempts' directories; the oldest go first"
    )
    gpu_sample_seconds: float = Field(5, gt=0, le=60, description="interval between GPU readings")
    gpu_deadline_seconds: float = Field(10, gt=0, le=300, description="NVML timeout, after which no GPU is offered")
    gpu_memory_policy: Literal["warn", "kill"] = Field(
        "warn", description="action when a job uses more memory on a shared GPU than it requested"
    )
    avoid_occupied_gpus: bool = Field(
        True, description="give a job no whole GPU on which a process outside the queue computes"
    )


class ReaperSettings(Section):
    """Detection of stuck jobs. The reaper terminates their attempts so that they can be retried."""

    interval_seconds: FiniteFloat = Field(5, gt=0, description="interval between checks for stuck jobs")
    stale_job_threshold_seconds: FiniteFloat = Field(
        1800, gt=0, description="time after which a claimed job that has not started is requeued"
    )
    stuck_job_threshold_seconds: FiniteFloat = Field(
        3600, gt=0, description="time without activity after which a running job is stuck"
    )
    gpu_idle_seconds: FiniteFloat = Field(
        600, gt=0, description="how long a job may leave its GPUs idle before it is reported as stalled"
    )
    max_jobs_to_reap_per_cycle: int = Field(10, ge=1, description="maximum number of jobs reaped in one check")


class PlacementSettings(Section):
    """Fair sharing and preemption. The `floor` and `prefer` of a kind are in ``config/jobs.yaml``."""

    group_weights: dict[str, float] = Field(default_factory=dict, description="fair-share weight by group (default 1)")
    preempt_gap: int = Field(
        20, ge=1, le=101, description="how much higher a job's priority must be to preempt another; 101: no preemption"
    )
    preempt_after_seconds: FiniteFloat = Field(
        5, ge=0, description="how long a job waits for capacity before it preempts others"
    )

    @field_validator("group_weights")
    @classmethod
    def _positive(cls, value: dict[str, float]) -> dict[str, float]:
        wrong = next((name for name, weight in value.items() if not 0 < weight <= 1e6), None)
        if wrong is not None:
            raise ValueError(f"the weight of {wrong!r} must be more than 0, and at most a million")
        return value


class PopulatorSettings(Section):
    """Automatic job submission. ``config/jobs.yaml`` defines which jobs are submitted."""

    enabled: bool = Field(True, description="whether the populator submits jobs")
    interval_seconds: float = Field(10, gt=0, description="interval between the populator's checks of the queue")
    totals: dict[str, int] = Field(default_factory=dict, description="overrides of `populate.total`, by kind")

    @field_validator("totals")
    @classmethod
    def _not_negative(cls, value: dict[str, int]) -> dict[str, int]:
        wrong = next((kind for kind, total in value.items() if total < 0), None)
        if wrong is not None:
            raise ValueError(f"the total of {wrong!r} must be 0 or more")
        return value


class HealthSettings(Section):
    """Thresholds for the alerts about the queue."""

    interval_seconds: float = Field(10, gt=0, description="interval between health checks")
    queue_depth: int = Field(1000, ge=1, description="number of pending jobs above which the queue is too deep")
    queue_depth_seconds: float = Field(3600, gt=0, description="how long the queue may stay above `queue_depth`")
    stuck_jobs: int = Field(10, ge=0, description="number of stuck jobs above which an alert is raised")
    failure_rate: float = Field(0.5, gt=0, le=1, description="highest acceptable failure rate over the last hour")
    failure_rate_least: int = Field(10, ge=1, description="finished jobs needed before `failure_rate` applies")
    idle_seconds: float = Field(1800, gt=0, description="longest time without a completion while jobs are pending")


class AlertSettings(Section):
    """Delivery of alert notifications (docs/operating/alerts.md)."""

    webhooks: tuple[SecretStr, ...] = Field((), description="URLs that alerts are posted to, in Slack's format")
    webhook_file: OwnPath | None = Field(None, description="file of webhook URLs, one per line, with mode 600")
    command: tuple[str, ...] = Field(
        (), description="command run for each alert, with JSON on stdin and P2P_ALERT_* set"
    )
    emails: tuple[EmailAddress, ...] = Field((), description="addresses that alerts are mailed to; needs `smtp`")
    job_channels: tuple[Literal["email", "webhooks", "command"], ...] = Field(
        ("email", "webhooks", "command"), description="channels for the notifications of jobs (`--notify`)"
    )
    min_severity: Literal["info", "warning", "critical"] = Field("warning", description="lowest severity that is sent")
    timeout_seconds: float = Field(
        10, gt=0, le=300, description="timeout of one webhook request, command or SMTP response"
    )
    give_up_seconds: float = Field(
        600,
        ge=0,
        le=86_400,
        description="how long a notification is retried before it is held until its receiver responds",
    )
    repeat_seconds: float | None = Field(None, ge=60, description="interval for resending active alerts; null: never")
    calm_seconds: float = Field(60, ge=0, description="how long a problem must be gone before its alert is cleared")
    no_leader_seconds: float = Field(30, gt=0, description="time without a leader after which a voter raises an alert")

    @field_validator("webhooks")
    @classmethod
    def _urls(cls, value: tuple[SecretStr, ...]) -> tuple[SecretStr, ...]:
        if len(value) > MAX_WEBHOOKS:
            raise ValueError(f"must have at most {MAX_WEBHOOKS} URLs")
        for n, url in enumerate(value, 1):
            if not is_web_url(url.get_secret_value()):
                raise ValueError(f"number {n} is not a URL like https://hooks.slack.com/services/…")
        return value

    @field_validator("command")
    @classmethod
    def _program(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        if any("\0" in word for word in value) or (value and not value[0]):
            raise ValueError("must begin with a program, and hold no zero bytes")
        return value


class SmtpSettings(Section):
    """The mail server for alerts and for the notifications of jobs (docs/guides/schedules.md)."""

    host: str | None = Field(None, description="name or address of the server; null: no e-mail is sent")
    port: int | None = Field(None, ge=1, le=65_535, description="default: 587 for starttls, 465 for tls, 25 for none")
    security: Literal["starttls", "tls", "none"] = Field("starttls", description="how the connection is encrypted")
    ca_file: OwnPath | None = Field(None, description="CA of the server's certificate; default: the system's CAs")
    sender: EmailAddress | None = Field(None, description="the From address; required with `host`")
    username: str | None = Field(None, description="login name; null: no login")
    password_file: OwnPath | None = Field(None, description="file with the login's password, with mode 600")
    password: SecretStr | None = Field(None, description="the content of `password_file`")
    user_domain: Domain | None = Field(None, description="a user without an address gets mail at USER@this domain")
    allowed_domains: tuple[Domain, ...] = Field((), description="domains that users may have mail sent to; empty: all")

    @property
    def effective_port(self) -> int:
        return self.port or {"starttls": 587, "tls": 465, "none": 25}[self.security]

    @model_validator(mode="after")
    def _complete(self) -> SmtpSettings:
        if self.host is not None and not HOST.fullmatch(self.host):
            raise ValueError("host: must be a name or an address, without a scheme or a port")
        if (self.host is None) != (self.sender is None):
            raise ValueError("host and sender must be set together")
        if (self.username is None) != (self.password is None):
            raise ValueError("username and password_file must be set together")
        if self.username is not None and self.security == "none" and not is_loopback(self.host or ""):
            raise ValueError("security: none would send the password unencrypted; use starttls or tls")
        return self


class TracingSettings(Section):
    """OpenTelemetry traces of jobs. They need the ``traces`` extra (docs/operating/monitoring.md)."""

    otlp_endpoint: str | None = Field(
        None,
        description="collector URL, such as http://collector:4318; default: OTEL_EXPORTER_OTLP_ENDPOINT; off: none",
    )
    sample: float = Field(1.0, ge=0, le=1, description="fraction of jobs that are traced")

    @field_validator("otlp_endpoint")
    @classmethod
    def _url(cls, value: str | None) -> str | None:
        if value == "off":
            return None
        if value is not None and not is_web_url(value):
            raise ValueError("must be a URL like http://collector:4318")
        return value


class FileSettings(Section):
    """The replicated file store (docs/concepts/files.md)."""

    copies: int = Field(2, ge=1, le=100, description="number of nodes that store each output and named file")
    replace_after_seconds: float = Field(
        15,
        ge=0,
        description="how long a node may be absent before its files are replicated elsewhere; raise it if slow "
        "reboots cause copying; files without another copy count as lost after twice this time",
    )
    capacity_mb: int | None = Field(
        None,
        gt=0,
        le=1 << 40,
        description="space for this node's data, caches and jobs on a volume whose quota `df` does not show: the quota "
        "less your other files; null: the size of the disk",
    )
    disk_share: float = Field(0.5, gt=0, le=1, description="fraction of this node's disk for the file store")
    keep_unused_hours: float = Field(24, ge=0, description="how long unreferenced files are kept after their last use")
    bandwidth_mb: float = Field(0, ge=0, description="limit on this node's file downloads, per second; 0: no limit")
    cache_disk_share: float = Field(
        0.2, ge=0, le=1, description="fraction of this node's disk for cached environments, URL inputs and packages"
    )
    share_urls: bool = Field(
        True,
        description="whether this node exchanges the content of URL inputs with others, and downloads for them, also "
        "with its own credentials; turn it off if its downloads are private, or if a URL means something else here",
    )
    undeclared_outputs_mb: int = Field(
        1024,
        ge=0,
        description="size limit for the new and changed files kept from a Python call or a recurring job with no other "
        "outputs; the rest stays in the attempt's directory, and a warning gives the command that fetches it",
    )


class ArchiveSettings(Section):
    """A continuous backup that also counts as a copy of each file (docs/operating/backup.md).

    Once a file is archived, a lost copy is not replaced. Nodes evict archived files, the least recently used first,
    to keep a quarter of their space for files free, and verify each in the archive beforehand. Jobs and downloads then
    read it from the archive. During an outage, nothing is evicted and evicted files are unavailable.
    """

    url: str | None = Field(
        None, description="an fsspec URL such as s3://bucket/prefix, or an absolute path on all nodes; null: off"
    )
    interval_seconds: float = Field(30, gt=0, description="the pause between two backups while the queue changes")
    keep_hours: float = Field(24, ge=0, description="one backup per hour is kept this long, and the newest three")

    @field_validator("url")
    @classmethod
    def _location(cls, value: str | None) -> str | None:
        if value is not None and not re.match(r"/|[a-z][a-z0-9+]*://.", value):
            raise ValueError("must be a URL like s3://bucket/prefix, or an absolute path")
        return value


class SpotNoticeSettings(Section):
    """Detection of a cloud's notice that it is about to reclaim this machine (docs/operating/pools.md).

    The node polls once a second, without a proxy. On AWS, a node in a container needs a metadata hop limit of 2.
    """

    provider: Literal["aws", "gcp", "azure"] | None = Field(
        None, description="cloud whose metadata service is polled; null: no polling"
    )
    endpoint: str | None = Field(
        None, pattern=r"^https?://[^\s/?#@]+/?$", description="metadata service URL; null: the provider's default"
    )
    notice_seconds: float | None = Field(
        None,
        gt=0,
        le=86_400,
        description="length of a notice that states no time, as on Google Cloud; null: 120 on AWS, otherwise 30",
    )

    @model_validator(mode="after")
    def _has_provider(self) -> SpotNoticeSettings:
        for name in ("endpoint", "notice_seconds"):
            if getattr(self, name) is not None and self.provider is None:
                raise ValueError(f"{name} has no effect without provider")
        return self


class ClusterSettings(Section):
    """Voters, leadership and journal compaction (docs/runbooks/P2P_LEADER_FAILOVER.md)."""

    voter_target: int = Field(3, ge=1, le=7, description="number of voters to maintain: 1, 3, 5 or 7")
    standbys: int = Field(
        1,
        ge=0,
        le=4,
        description="number of spare nodes kept up to date to replace a voter, if `voter_target` is 3 or more",
    )
    profile: Literal["lan", "wan"] = Field(
        "lan", description="shortest election timeout, which grows with distance: 0.6 or 2 s"
    )
    preempt: bool = Field(
        True, description="transfer leadership to a healthy higher-priority voter, or a much nearer equal"
    )
    preempt_after_seconds: float = Field(
        30, ge=1, description="how long a voter must be healthy before `preempt` makes it leader; doubles each time"
    )
    steady_seconds: float = Field(10, ge=0, description="how long a node must be healthy before it replaces a voter")
    young_steady_seconds: float = Field(
        5, ge=0, description="replaces `steady_seconds` below `voter_target` voters; nodes started together do not wait"
    )
    replace_dead_after_seconds: float | None = Field(
        None, ge=5, description="time after which an absent voter is replaced; null: 15 s, or 45 s after a clean stop"
    )
    max_clock_skew_seconds: float = Field(30, gt=0, description="largest clock offset with which a node may join")
    lost_seconds: FiniteFloat | None = Field(
        None, gt=0, description="time without the cluster after which the node stops its jobs and exits; null: never"
    )
    snapshot_entries: int = Field(50_000, ge=10, description="number of journal entries between snapshots")
    keep_entries: int = Field(
        10_000,
        ge=0,
        description="journal entries kept after compaction; a follower that is further behind gets a snapshot",
    )

    @field_validator("voter_target")
    @classmethod
    def _odd(cls, value: int) -> int:
        if value % 2 == 0:
            raise ValueError(f"must be odd: {value} voters survive no more failures than {value - 1}")
        return value


# What a worker's credential implies. The node has no certificate, because any of the CA would let it pass as a server.
UNTRUSTED = {"advertise": "none", "host": "127.0.0.1", "voter": False, "tls_cert": None, "tls_key": None}


class Settings(Section):
    """The settings of one node, built by `load`. No other code reads settings from the environment."""

    node_id: NodeName = Field(description="stable name of the node, tied to its data directory; default: the hostname")
    host: str = Field(description="listen address; default: 127.0.0.1 without a token, 0.0.0.0 with one")
    port: int = Field(DEFAULT_PORT, ge=0, le=65535, description="listen port; 0: any free port")
    advertise: str | None = Field(None, description="HOST:PORT at which peers reach this node; none: outbound-only")
    peers: tuple[str, ...] = Field((), description="addresses of the cluster's nodes to join through")
    voter: bool | None = Field(None, description="true: request a vote; false: never vote; null: automatic")
    priority: int = Field(0, ge=-1_000, le=1_000, description="election priority; the highest is preferred as leader")
    spot: bool = Field(
        False, description="a short-lived machine: SIGTERM drains it, and others are preferred for votes and files"
    )
    pool: str | None = Field(
        None, pattern=POOL_NAME, description="the pool that started this node; implies `spot` and `voter: false`"
    )
    adopt: bool = Field(False, description="allow starting from a copied data directory, under a new disk id")
    data_dir: OwnFolder = Field(description="directory for the journal, queue and jobs; default: data/<node_id>")
    log_dir: OwnFolder = Field(Path("logs"), validate_default=True, description="directory for the node's logs")
    jobs_file: OwnPath | None = Field(None, description="file that defines job kinds; default: config/jobs.yaml")
    resources: OwnPath | None = Field(None, description="YAML file that overrides the detected resources")
    worker: bool = Field(True, description="whether this node runs jobs")
    auth_token: SecretStr | None = Field(None, repr=False)
    auth_token_file: OwnPath | None = Field(None, description="file that contains the cluster token, with mode 600")
    local_reads: bool = Field(True, description="whether the node's user and root need no token for status pages")
    plain_http_networks: tuple[IPvAnyNetwork, ...] = Field(
        (), description="networks, such as 172.17.0.0/16, whose clients may send a token in plain HTTP; nodes never do"
    )
    tls_cert: OwnPath | None = Field(None, description="this node's certificate, with the chain up to `tls_ca` (PEM)")
    tls_key: OwnPath | None = Field(None, description="private key of `tls_cert` (PEM), with mode 600")
    tls_ca: OwnPath | None = Field(
        None, description="a CA that signs only this cluster's nodes (PEM); default: the token's"
    )
    start_wait_seconds: float = Field(
        30, ge=0, description="how long to wait at start for the previous process to exit"
    )
    cluster: ClusterSettings = ClusterSettings()
    queue: QueueSettings = QueueSettings()
    work: WorkerSettings = WorkerSettings()
    reaper: ReaperSettings = ReaperSettings()
    placement: PlacementSettings = PlacementSettings()
    populator: PopulatorSettings = PopulatorSettings()
    health: HealthSettings = HealthSettings()
    alerts: AlertSettings = AlertSettings()
    smtp: SmtpSettings = SmtpSettings()
    tracing: TracingSettings = TracingSettings()
    files: FileSettings = FileSettings()
    archive: ArchiveSettings = ArchiveSettings()
    spot_notices: SpotNoticeSettings = SpotNoticeSettings()

    @field_validator("advertise")
    @classmethod
    def _host_and_port(cls, value: str | None) -> str | None:
        if value is not None and value != "none" and not is_address(value):
            raise ValueError(f"must be HOST:PORT, such as gpu-07.example.org:8770, or none, not {value!r}")
        return value

    @field_validator("peers", mode="before")
    @classmethod
    def _many_peers(cls, value: Any) -> Any:
        if value is None:  # a list with all its lines commented out must not found a new cluster
            raise ValueError("is empty; to found a new cluster, write []")
        peers = tuple(part.strip() for part in value.split(",") if part.strip()) if isinstance(value, str) else value
        if isinstance(value, str) and not peers:  # an unset variable must not found a cluster of its own
            raise ValueError("is empty; to found a new cluster, omit it")
        if isinstance(peers, list | tuple):
            wrong = next((peer for peer in peers if not isinstance(peer, str) or not is_address(peer)), None)
            if wrong is not None:
                raise ValueError(f"must be HOST:PORT,HOST:PORT,…; {wrong!r} is not HOST:PORT")
            if len(peers) > MAX_PEERS:
                raise ValueError(f"must have at most {MAX_PEERS} addresses; one live node is enough to join")
        return peers

    @model_validator(mode="after")
    def _outbound_only_joins(self) -> Settings:
        if self.advertise == "none" and not self.peers:
            raise ValueError("advertise: an outbound-only node needs --peers to connect to")
        return self

    @model_validator(mode="before")
    @classmethod
    def _pool_nodes_are_spot_workers(cls, values: Any) -> Any:
        if not isinstance(values, dict) or values.get("pool") is None:
            return values
        return {**values, "spot": True, "voter": values.get("voter") or False}

    @model_validator(mode="before")
    @classmethod
    def _untrusted_nodes_only_connect_outwards(cls, values: Any) -> Any:
        if isinstance(values, dict) and _is_workers_credential(values.get("auth_token")):
            return {**values, **UNTRUSTED}
        return values

    @model_validator(mode="after")
    def _pool_nodes_join(self) -> Settings:
        if self.pool is not None and self.voter:
            raise ValueError("voter: a pool's node never votes; remove `voter` or `pool`")
        if self.pool is not None and not self.peers:
            raise ValueError("pool: a pool's node cannot found a cluster; give it --peers")
        return self

    @model_validator(mode="after")
    def _emails_need_a_server(self) -> Settings:
        if self.alerts.emails and self.smtp.host is None:
            raise ValueError("alerts.emails: needs a mail server; set smtp.host and smtp.sender")
        return self

    @model_validator(mode="after")
    def _all_of_tls_or_none(self) -> Settings:
        given = {name for name in ("tls_cert", "tls_key", "tls_ca") if getattr(self, name) is not None}
        if given and len(given) < 3 and not self.untrusted:
            missing = " and ".join(sorted({"tls_cert", "tls_key", "tls_ca"} - given))
            raise ValueError(f"your own CA needs tls_cert, tls_key and tls_ca; missing: {missing}")
        if self.untrusted and self.tls_ca is None:
            raise ValueError("tls_ca: an untrusted node needs the cluster's CA; invite the machine again")
        return self

    @property
    def untrusted(self) -> bool:
        """Whether this node has a worker's credential in place of the cluster token (`p2p.access.untrusted`)."""
        return _is_workers_credential(self.auth_token)

    @property
    def host_here(self) -> str:
        """The host under which this machine reaches the node: loopback if the node listens on all addresses."""
        return "127.0.0.1" if self.host in ("0.0.0.0", "::") else self.host  # noqa: S104 - compared, not listened on

    def url_here(self, port: int) -> str:
        """Returns the node's URL for jobs and users on this machine."""
        host = self.host_here
        return f"{self.scheme}://[{host}]:{port}" if ":" in host else f"{self.scheme}://{host}:{port}"

    @property
    def scheme(self) -> str:
        """The scheme of `url_here`. Every node also accepts plain HTTP from its own machine."""
        return "http" if self.tls_cert is None else "https"

    @property
    def serves_tls(self) -> bool:
        """False only for a node that listens on loopback alone: one without a token, or an untrusted one."""
        return self.tls_cert is not None or (self.auth_token is not None and not self.untrusted)

    @model_validator(mode="after")
    def _open_only_with_token(self) -> Settings:
        if self.auth_token is None and not is_loopback(self.host):
            raise ValueError(
                f"without a token a node listens on loopback only, and {self.host!r} is not; give --auth-token-file"
            )
        if self.auth_token is not None and len(self.auth_token.get_secret_value()) < 16:
            raise ValueError("the auth token must have at least 16 characters")
        return self


def _is_workers_credential(token: object) -> bool:
    text = token.get_secret_value() if isinstance(token, SecretStr) else token
    return isinstance(text, str) and text.startswith(WORKER_PREFIX)


def is_address(text: str) -> bool:
    """Whether this is HOST:PORT."""
    match = ADDRESS.fullmatch(text)
    return match is not None and 0 < int(match[2]) < 65_536


def is_loopback(host: str) -> bool:
    """Whether a listen address is reachable from this machine only."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_web_url(text: str) -> bool:
    """Whether this is http://HOST… or https://HOST…."""
    try:
        parts = urllib.parse.urlsplit(text)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0 and text.isprintable()
    except ValueError:
        return False


def parser() -> argparse.ArgumentParser:
    """The flags of ``scripts/p2p_orchestrator.py``. A value of None defers to the file or the built-in default."""
    flags = argparse.ArgumentParser(
        prog="p2p_orchestrator.py",
        description="Start a node. With no flags, start a one-node cluster on 127.0.0.1:8770.",
    )
    flags.add_argument("--node-id", help="stable name of the node (default: P2P_NODE_ID or the hostname)")
    flags.add_argument("--host", help="listen address (default: 127.0.0.1 without a token, 0.0.0.0 with one)")
    flags.add_argument("--port", type=int, help=f"listen port (default: {DEFAULT_PORT}; 0: any free port)")
    flags.add_argument(
        "--advertise", metavar="HOST:PORT", help="address at which peers reach this node; none: outbound-only"
    )
    flags.add_argument("--peers", metavar="H:P,H:P", help="addresses of the cluster's nodes to join through")
    flags.add_argument("--voter", action="store_true", dest="voter", default=None, help="request to be a voter")
    flags.add_argument("--no-voter", action="store_false", dest="voter", default=None, help="never be a voter")
    flags.add_argument("--priority", type=int, help="election priority; the highest leads (default: 0)")
    flags.add_argument(
        "--spot", action="store_true", default=None, help="mark this machine as short-lived; SIGTERM drains it"
    )
    flags.add_argument("--adopt", action="store_true", default=None, help="start from a copied data directory")
    flags.add_argument("--data-dir", type=Path, help="directory for all node state (default: data/<node-id>)")
    flags.add_argument("--log-dir", type=Path, help="directory for the node's logs (default: logs)")
    flags.add_argument("--config", type=Path, help="settings file (default: config/cluster.yaml, if it exists)")
    flags.add_argument("--jobs-file", type=Path, help="file that defines job kinds (default: config/jobs.yaml)")
    flags.add_argument("--auth-token-file", type=Path, help="file with the cluster token, with mode 600")
    flags.add_argument("--tls-cert", type=Path, help="this node's certificate from your own CA (docs/operating/tls.md)")
    flags.add_argument("--tls-key", type=Path, help="private key of --tls-cert, PEM, with mode 600")
    flags.add_argument("--tls-ca", type=Path, help="certificate of your own CA, PEM (default: the token's CA)")
    flags.add_argument("--resources", type=Path, help="YAML file that overrides the detected resources")
    flags.add_argument(
        "--no-worker", action="store_false", dest="worker", default=None, help="run no jobs on this node"
    )
    flags.add_argument("--no-populate", action="store_true", help="do not submit jobs automatically")
    return flags


def default_node_id() -> str:
    return re.sub(r"[^A-Za-z0-9._-]", "-", socket.gethostname())[:63] or "node"


def log_file(settings: Settings, flags: Sequence[str]) -> Path:
    """Returns the log path of a node started in the background: p2p.log, or p2p-<id>.log with ``--node-id``."""
    named = any(flag.partition("=")[0] == "--node-id" for flag in flags)
    return settings.log_dir / (f"p2p-{settings.node_id}.log" if named else "p2p.log")


def load(arguments: Sequence[str], environment: Mapping[str, str] | None = None) -> Settings:
    """The settings for this start of a node. Raises SettingsError."""
    env = os.environ if environment is None else environment
    flags = parser().parse_args(arguments)
    path = _config_file(flags.config)
    document = _from_file(path)
    from_flags = {key: getattr(flags, key) for key in (*FLAGS, "jobs_file") if getattr(flags, key) is not None}
    if env.get("P2P_NODE_ID"):
        from_flags.setdefault("node_id", env["P2P_NODE_ID"])
    values = {**(document.value or {}), **from_flags}
    if flags.no_populate and isinstance(section := values.get("populator") or {}, dict):
        values["populator"] = {**section, "enabled": False}  # `build` reports a malformed section
    if env.get("P2P_CONTAINER_ENGINE") and isinstance(section := values.get("work") or {}, dict):
        values["work"] = {**section, "container_engine": env["P2P_CONTAINER_ENGINE"]}
    try:
        _complete(values, env, flags.auth_token_file)
        return build(values)
    except SettingsError as error:
        if not error.where or error.where[0] in from_flags or not document.has(error.where[0]):
            raise
        raise SettingsError(f"{path}:{document.line_of(*error.where)}: {error}", error.where) from None


def _complete(values: dict[str, Any], env: Mapping[str, str], token_file: Path | None) -> None:
    """Adds values from other files, and defaults that depend on this machine. Raises SettingsError."""
    in_file = values.pop("auth_token_file", None)
    token = read_token(env, token_file)
    values["auth_token_file"] = token_file or env.get("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE")
    if token is None and in_file is not None:
        values["auth_token_file"] = str(in_file)
        try:
            token = read_token({}, str(in_file))
        except SettingsError as error:
            raise SettingsError(str(error), ("auth_token_file",)) from None
    if token is not None:
        values["auth_token"] = SecretStr(token)
    values.setdefault("node_id", default_node_id())
    values.setdefault("host", "0.0.0.0" if token else "127.0.0.1")  # noqa: S104 - open only with a token
    values.setdefault("data_dir", Path("data") / str(values["node_id"]))
    if values.get("jobs_file") is None:
        usual = (Path("config/jobs.yaml"), ROOT / "config/jobs.yaml")
        values["jobs_file"] = next((path for path in usual if path.exists()), None)
    _add_webhooks(values)
    _add_smtp_password(values)
    _add_collector(values, env)


def _add_collector(values: dict[str, Any], env: Mapping[str, str]) -> None:
    """Applies OpenTelemetry's own variables. An endpoint in the file wins over theirs."""
    section = values.get("tracing") or {}
    if isinstance(section, dict) and env.get("OTEL_EXPORTER_OTLP_ENDPOINT") and "otlp_endpoint" not in section:
        values["tracing"] = {**section, "otlp_endpoint": env["OTEL_EXPORTER_OTLP_ENDPOINT"]}
    if env.get("OTEL_SDK_DISABLED", "").lower() == "true" and isinstance(section, dict):
        values["tracing"] = {**section, "otlp_endpoint": None}


def _add_webhooks(values: dict[str, Any]) -> None:
    """Adds the URLs of ``alerts.webhook_file``. A URL grants write access to a channel, so the file must be private."""
    section = values.get("alerts")
    if not isinstance(section, dict) or not isinstance(section.get("webhook_file"), str | int | float):
        return  # `build` reports the error
    what, file = "alerts.webhook_file", str(section["webhook_file"])
    try:
        urls = read_secrets(what, Path(file))
        wrong = next((line for line, url in urls.items() if not is_web_url(url)), None)
        if wrong is not None:
            raise SettingsError(f"{what} {file}:{wrong}: is not a URL like https://hooks.slack.com/services/…")
    except SettingsError as error:
        raise SettingsError(str(error), ("alerts", "webhook_file")) from None
    given = section.get("webhooks") or []
    if isinstance(given, list):
        values["alerts"] = {**section, "webhooks": [*given, *urls.values()]}


def _add_smtp_password(values: dict[str, Any]) -> None:
    section = values.get("smtp")
    if not isinstance(section, dict):
        return  # `build` reports the error
    if section.get("password") is not None:
        raise SettingsError("smtp.password: put it in a file, and set smtp.password_file", ("smtp", "password"))
    if isinstance(file := section.get("password_file"), str | int | float):
        try:
            password, *more = read_secrets("smtp.password_file", Path(str(file))).values()
            if more:
                raise SettingsError(f"smtp.password_file {file}: must have one line")
        except SettingsError as error:
            raise SettingsError(str(error), ("smtp", "password_file")) from None
        values["smtp"] = {**section, "password": SecretStr(password)}


def build(values: dict[str, Any]) -> Settings:
    """Settings from plain values. Raises SettingsError naming the setting."""
    try:
        return typed.fit(Settings, upgraded(values))
    except InvalidField as error:
        raise SettingsError(str(error), error.where) from None


def _config_file(named: Path | None) -> Path | None:
    if named is not None:
        try:
            found = with_home(named)
        except ValueError as error:
            raise SettingsError(f"--config: {named} {error}") from None
        if not found.exists():
            raise SettingsError(f"--config: there is no file {found}")
        return found
    default = Path("config/cluster.yaml")
    return default if default.exists() else None


def _from_file(path: Path | None) -> Document:
    """The document of the settings file. Its value is a mapping, or None."""
    if path is None:
        return documents.parse("")
    try:
        document = documents.parse(documents.read(path))
    except OSError as error:
        raise SettingsError(f"{path}: {error.strerror}") from None
    except Unreadable as error:
        raise SettingsError(error.at(path)) from None
    if not isinstance(document.value, dict | None):
        raise SettingsError(f"{path}:1: must be a mapping of settings, such as port: {DEFAULT_PORT}")
    if "auth_token" in (document.value or {}):
        line = document.line_of("auth_token")
        raise SettingsError(f"{path}:{line}: auth_token does not belong in this file; use auth_token_file")
    return document
