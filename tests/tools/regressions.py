"""Fixed bugs that can be injected again, to check that the test suite still detects them.

A fault replaces a piece of text that occurs exactly once in a file. Each names the cheapest test that fails with it.
`python -m tests.tools.regressions` injects them into a copy of the project (`tests.tools.planting`).
"""

from __future__ import annotations

import sys
from typing import NamedTuple


class Fault(NamedTuple):
    commit: str  # the commit that fixed it
    file: str
    right: str
    wrong: str
    test: str


FAULTS: dict[str, Fault] = {
    # Hosts
    "the system's shutdown aborts the hand-over after a spot notice": Fault(
        "aac9de5a",
        "p2p/node/shutdown.py",
        "return self._is_reclaimed or self._in_pool",
        "return self._in_pool",
        "tests/unit/p2p/node/test_shutdown.py::test_only_sigint_stops_a_reclaimed_machine_early",
    ),
    "SIGTERM before the next poll misses the spot notice": Fault(
        "aac9de5a",
        "p2p/node/shutdown.py",
        "await self.poll_provider()",
        "pass",
        "tests/unit/p2p/node/test_shutdown.py::test_only_sigint_stops_a_reclaimed_machine_early",
    ),
    "no environment can be built on NFS": Fault(
        "06a37a5b",
        "p2p/system/locks.py",
        "os.O_RDWR | os.O_CREAT, fcntl.LOCK_SH",
        "os.O_WRONLY | os.O_CREAT, fcntl.LOCK_SH",
        "tests/cluster/nodes/test_network_home.py::test_environments_are_built_on_nfs",
    ),
    # The queue
    "a clock correction stops the queue's time": Fault(
        "badc694",
        "coordination/queue/state_machine.py",
        "if at_ms >= self.now_ms - CLOCK_STEP_MS:",
        "if True:",
        "tests/unit/coordination/queue/test_queue_rules.py::test_large_clock_correction_moves_the_queue_time_back",
    ),
    "an attempt that never started counts as a failure": Fault(
        "badc694",
        "coordination/queue/state_machine.py",
        "if row.state == S.CLAIMED and not item.may_have_started:\n                # It never ran",
        "if False:\n                # It never ran",
        "tests/unit/coordination/queue/test_queue_rules.py::test_expiring_an_attempt_that_never_started_does_not_spend_it",
    ),
    "a thousand jobs that depend on a thousand others take a million rows": Fault(
        "6bcbe3e",
        "coordination/leader/submitting/submission.py",
        "if lists and len(ids) >= LISTED else []",
        "if lists and len(ids) >= 1_000_000 else []",
        "tests/unit/coordination/queue/test_dependencies.py::test_barrier_needs_a_linear_number_of_dependency_rows",
    ),
    "a single entry releases all dependents of a job": Fault(
        "6bcbe3e",
        "coordination/queue/dependencies.py",
        "self._may_release -= 1",
        "self._may_release -= 0",
        "tests/unit/coordination/queue/test_dependencies.py::test_many_dependents_are_released_over_several_entries",
    ),
    "a replica responds before the requested entry is visible": Fault(
        "e4e9b72",
        "coordination/queue/state_machine.py",
        "self._index, self._term = index, term\n",
        "self.applied_index = self._index = index\n        self._term = term\n",
        "tests/unit/coordination/queue/test_queue_rules.py::test_the_applied_index_moves_when_a_reader_can_see_the_entry",
    ),
    # Files
    "two jobs that save the same weights at the same time lose them": Fault(
        "65570d3",
        "p2p/transfer/incoming.py",
        "        except OSError:\n            if self._lacks(id):\n",
        "        except OSError:\n            if True:\n",
        "tests/unit/p2p/filestore/test_store.py::test_concurrent_adds_of_the_same_file_do_not_interfere",
    ),
    "a node's data directory is uploaded with the folder around it": Fault(
        "8c4f1cd",
        "p2p/transfer/sending/choose.py",
        "if path and entries.keys() >= OF_A_NODE:",
        "if False:",
        "tests/unit/p2p/transfer/sending/test_choose.py::test_node_data_folder_is_never_uploaded",
    ),
    "p2pctl gives up on a folder when a file changes during the upload": Fault(
        "45ba8c3",
        "p2p/transfer/sending/sender.py",
        "for _ in range(READS - 1):",
        "for _ in range(0):",
        "tests/cluster/files/test_working_dir.py::test_file_that_changes_during_upload_is_read_again",
    ),
    # Leases
    "a leader that was frozen expires every lease": Fault(
        "badc694",
        "p2p/loops/job_reaper.py",
        "if self._last_turn_ms is not None and now - self._last_turn_ms >= self._longest_gap_ms:",
        "if False:",
        "tests/unit/p2p/loops/test_reaper.py::test_leader_that_was_frozen_reaps_no_jobs",
    ),
    "a gang's failure is counted against the wrong node": Fault(
        "d40a689",
        "coordination/queue/state_machine.py",
        "worker=item.worker,\n                gpu_memory_mb",
        'worker=row.worker or "",\n                gpu_memory_mb',
        "tests/unit/coordination/leader/placing/test_gangs.py::test_member_failure_counts_only_against_its_node",
    ),
    # Placement
    "a faulty node that drained the queue first is never detected": Fault(
        "4d1c53a",
        "coordination/leader/node_maintenance.py",
        "self._black_holes.union(found)",
        "self._black_holes",
        "tests/unit/coordination/leader/test_black_holes.py::test_failing_node_is_cordoned_only_after_another_node_succeeds",
    ),
    "a node that restarts lifts an operator's cordon": Fault(
        "ff31d65",
        "coordination/leader/node_maintenance.py",
        "worker, bool(known.cordoned), False, 0, reason",
        "worker, False, False, 0, reason",
        "tests/unit/coordination/leader/test_node_maintenance.py::test_a_node_that_comes_back_does_not_lift_an_operators_cordon",
    ),
    # Arrays
    "the log of an array's member is not found": Fault(
        "c374349",
        "p2p/api/routes/jobs/logs.py",
        r'r"[A-Za-z0-9_-]{1,56}(\.[0-9]{1,7})?"',
        'r"[A-Za-z0-9_-]{1,64}"',
        "tests/unit/p2p/api/server/test_forward.py::test_the_log_of_an_arrays_member_is_found_by_its_name",
    ),
    # Schedules
    "any client can read the credentials of a recurring job": Fault(
        "903a1be",
        "coordination/operations.py",
        'masked({**body["job"]})',
        'body["job"]',
        "tests/unit/coordination/reads/test_page_costs.py::test_the_credentials_of_a_recurring_job_are_not_shown",
    ),
    "one bad schedule in jobs.yaml stops all others": Fault(
        "70d6235",
        "coordination/leader/auto_submit/schedules.py",
        "if isinstance(error, Refused) and error.status >= 500:",
        "if True:",
        "tests/unit/coordination/jobs/test_schedules.py::test_invalid_schedule_in_jobs_yaml_does_not_block_the_others",
    ),
    # The journal and its disk
    "a full disk stops the node": Fault(
        "d730226",
        "p2p/raft/log_writer.py",
        'self.trouble = "its disk is full"',
        "raise",
        "tests/unit/p2p/raft/test_log_writer.py::test_full_disk_acknowledges_nothing_until_space_is_freed",
    ),
    "a replica is reported as diverged without a majority against it": Fault(
        "aed9693",
        "p2p/cluster/voter_alerts.py",
        "if 2 * len(same) > len(copies) + 1:",
        "if True:",
        "tests/unit/p2p/cluster/test_roles.py::test_copy_is_blamed_only_if_a_majority_disagrees_with_it",
    ),
    # Election
    "a briefly delayed leader steps down": Fault(
        "aed9693",
        "p2p/raft/replica.py",
        "self._check_leadership(arrived_at)",
        "self._check_leadership(now)",
        "tests/unit/p2p/raft/test_replica_replication.py::test_deferred_replies_keep_a_stalled_leader_in_place",
    ),
    "a deposed leader dates its replica from the start of its term": Fault(
        "503d1e8",
        "p2p/raft/replica.py",
        "self.confirmed = self._quorum_contact(now)",
        "pass",
        "tests/unit/p2p/raft/test_replica_election.py::test_a_deposed_leader_knows_when_a_majority_last_followed_it",
    ),
    "a voter that was removed while it was down campaigns forever": Fault(
        "4b5c7b5",
        "p2p/raft/replica.py",
        "if state is None or voter in (*self.config.everyone, *state.progress, self.me):",
        "if True:",
        "tests/unit/p2p/raft/test_replica_config.py::test_voter_removed_while_down_is_notified_on_its_return",
    ),
    # Membership
    "the last remaining node shows dead nodes as alive": Fault(
        "b004333",
        "p2p/cluster/membership/core.py",
        "elif refused := probe.refused and not self._spoke_lately(target.node):",
        "elif False:",
        "tests/unit/p2p/cluster/membership/test_probing.py::test_unhealthy_last_survivor_detects_that_its_peers_are_dead",
    ),
    "a node behind NAT learns of a new leader half a minute late": Fault(
        "3559b65",
        "p2p/cluster/membership/core.py",
        "for node in self._feed.again(peer):",
        "for node in ():",
        "tests/unit/p2p/cluster/membership/test_state.py::"
        "test_update_is_sent_to_an_outbound_only_member_in_three_replies",
    ),
    "a dead fourth voter stays until it is replaced": Fault(
        "b004333",
        "p2p/cluster/autopilot.py",
        "len(self.config.voters) % 2 == 0 or replaceable",
        "replaceable",
        "tests/unit/p2p/cluster/test_autopilot.py::test_next_configuration_change",
    ),
    # Transport
    "a node behind NAT is unreachable while one of its tunnels is down": Fault(
        "a513b85",
        "p2p/api/server/relay.py",
        "if NO_TUNNEL not in response.headers:",
        "if True:",
        "tests/unit/p2p/api/server/test_relay.py::test_next_anchor_is_tried_if_one_has_no_tunnel",
    ),
    "idle connections lock other clients out of a node with TLS": Fault(
        "7f79995",
        "p2p/api/server/tls_listener.py",
        "next(iter(self._handshakes)).cancel()",
        "connection.close()\n                continue",
        "tests/unit/p2p/api/server/test_tls_listener.py::test_oldest_incomplete_handshake_is_closed_at_the_limit",
    ),
    "the most common rejection hides all others in the log": Fault(
        "09160a1",
        "p2p/api/server/listener.py",
        '_refusals.log(logging.INFO, cause, "%s", sentence)',
        '_refusals.log(logging.INFO, "", "%s", sentence)',
        "tests/unit/p2p/api/server/test_tls_listener.py::test_rejections_are_rate_limited_per_cause",
    ),
    # Jobs and their runner
    "a job that exits while its node restarts is forgotten": Fault(
        "badc694",
        "p2p/loops/worker_pull.py",
        "self._early[report.key] = report",
        "pass",
        "tests/unit/p2p/loops/test_worker_pull.py::test_job_that_finishes_during_adoption_is_reported",
    ),
    "a finished training job fails because of a NaN in its result": Fault(
        "badc694",
        "p2p/worker/reports/small_files.py",
        "json.loads(raw, parse_constant=finite, parse_float=finite)",
        "json.loads(raw)",
        "tests/unit/p2p/worker/test_allocations.py::test_a_jobs_file_is_read_as_json",
    ),
    "an unused runner never exits": Fault(
        "5b92c57",
        "p2p/runner/daemon.py",
        "if alone and not self._supervisor.attempts and not self._ending:",
        "if False:",
        "tests/unit/p2p/runner/test_idle_exit.py::test_idle_runner_without_a_client_exits",
    ),
    "jobs lose their work when a machine is reclaimed while there is no leader": Fault(
        "96c23b4",
        "p2p/loops/worker_pull.py",
        'await self.end_attempt(job.key, "drained", TAKEN_AWAY)',
        "pass",
        "tests/unit/p2p/loops/test_worker_pull.py::test_leaving_node_stops_its_jobs_in_time_without_a_leader",
    ),
    # Logs
    "the log stream of a running job closes when its node restarts": Fault(
        "2fdb2d2",
        "p2p/monitoring/status/node_status.py",
        "elif self.settings.worker:",
        "elif False:",
        "tests/unit/p2p/monitoring/status/test_node_status.py::test_starting_node_reports_that_it_does_not_know_what_it_runs",
    ),
    # The HTTP API
    "a deposed leader denies an acknowledged write": Fault(
        "03f5825",
        "p2p/api/server/context.py",
        'return int(status["journal"]["commit_index"]) if confirmed else None',
        'return int(status["journal"]["commit_index"])',
        "tests/unit/p2p/api/server/test_forward.py::test_only_a_confirmed_leader_reports_that_an_entry_does_not_exist",
    ),
    "a wrong method waits for a leader": Fault(
        "c02caa1",
        "p2p/api/server/policy.py",
        "UNKNOWN = Policy(VIEWER, LOCAL)",
        "UNKNOWN = Policy(VIEWER, LEADER)",
        "tests/unit/p2p/api/server/test_forward.py::test_unknown_path_or_method_is_rejected_locally",
    ),
    # Authorization
    "any local user can call the peer endpoints": Fault(
        "d730226",
        "p2p/api/server/security.py",
        "request.method in SAFE_METHODS and needed is VIEWER",
        "request.method in SAFE_METHODS",
        "tests/unit/p2p/api/server/test_security.py::test_peer_endpoints_need_the_token_on_loopback",
    ),
    "the token is sent to any process that listens on a stopped node's port": Fault(
        "978cf96",
        "p2p/deploy/onhost/node_client.py",
        'if processes.lock_holder(host.data / "node.lock") is None:\n'
        '        raise OrderError("its node is not running")',
        "",
        "tests/unit/p2p/deploy/test_onhost.py::test_no_request_is_sent_to_the_port_of_a_stopped_node",
    ),
    # The command line
    "a truncated response is reported as a rejection": Fault(
        "a74d2c4",
        "coordination/http/endpoint.py",
        "if response.length and len(raw) < MAX_RESPONSE_BYTES:",
        "if False:",
        "tests/cluster/cli/test_bad_responses.py::test_truncated_response_to_a_write_means_an_unknown_outcome",
    ),
    "a quoted command line costs three attempts": Fault(
        "aef0717",
        "p2p/cli/submit/command.py",
        "        submission.check_not_quoted(command)\n",
        "",
        "tests/unit/p2p/cli/submit/test_submission.py::test_quoted_command_line_is_rejected_with_a_hint",
    ),
    # The doctor
    "the doctor suggests no fix for a closed port": Fault(
        "8179c75",
        "p2p/cli/doctor/judge_cluster.py",
        "    if m.visit.outcome is Outcome.HANGS:\n        return see(DAEMONS",
        '    if m.state == "suspect":\n        return see(DAEMONS, "The node is down")\n'
        "    if m.visit.outcome is Outcome.HANGS:\n        return see(DAEMONS",
        "tests/unit/p2p/cli/test_doctor_findings.py::test_fix_for_an_address_depends_on_the_connection_outcome",
    ),
    # The dashboard
    "the dashboard shows a replica of unknown age as fresh": Fault(
        "4c48b7e",
        "p2p/api/dashboard/format.js",
        "Number.isFinite(age_seconds) ?",
        "true ?",
        "tests/browser/test_dashboard_words.py::test_copy_of_unknown_age_is_described_as_unknown",
    ),
    "the dashboard reports an unknown outcome as a failure": Fault(
        "c66d8ff",
        "p2p/api/dashboard/api.js",
        "return this.status === 0 || this.status === 504 || this.status < 300;",
        "return false;",
        "tests/browser/test_dashboard_words.py::test_outcome_is_unknown_without_a_complete_response",
    ),
    # Alerts
    "a leader whose clock jumps blames the first node that it hears from": Fault(
        "df6d1d4",
        "p2p/cluster/clocks.py",
        "            self._ahead.clear()\n",
        "            pass\n",
        "tests/unit/p2p/monitoring/alerting/test_repair_lines.py::test_jump_of_the_leaders_clock_is_not_blamed_on_other_nodes",
    ),
    "a cleared alert stays active after a leader change": Fault(
        "8f39899",
        "p2p/monitoring/alerting/delivery/channel.py",
        "if notice.void:  # since the last try",
        "if False:  # since the last try",
        "tests/unit/p2p/monitoring/alerting/test_webhook.py::test_leader_deposed_between_tries_does_not_retry",
    ),
    "an oversized stack dump blocks the node forever": Fault(
        "0a06ab8",
        "p2p/worker/inspection/python_stack.py",
        "await process.communicate()",
        "await process.wait()",
        "tests/unit/p2p/worker/inspection/test_python_stack.py::test_endless_output_is_truncated_without_hanging",
    ),
    # Metrics
    "an alert fires for a leader that only Prometheus cannot reach": Fault(
        "7ce82e8",
        "config/monitoring/p2p.rules.yml",
        "(p2p_has_leader and on (cluster, instance) (p2p_is_voter == 1)) == 1",
        "(p2p_has_leader and on (cluster, instance) (p2p_is_voter == 1)) == 2",
        "tests/unit/p2p/monitoring/prometheus/test_monitoring_files.py::test_every_alert_fires_when_it_should_and_only_then",
    ),
    # Fleets
    "a failed restart leaves the node stopped": Fault(
        "bb5d4a0",
        "p2p/deploy/onhost/lifecycle.py",
        "            switch(host, release)\n    finally:\n        start(host)",
        "            switch(host, release)\n        start(host)\n    finally:\n        pass",
        "tests/unit/p2p/deploy/test_onhost.py::test_failed_restart_starts_the_node_again",
    ),
    "an upgrade to the version .. removes a host's data": Fault(
        "a054ab5",
        "p2p/deploy/package.py",
        r"([A-Za-z0-9][A-Za-z0-9.+!_-]*)$",
        r"([A-Za-z0-9.+!_-]+)$",
        "tests/unit/p2p/deploy/test_package.py::test_invalid_package_is_rejected",
    ),
    # GPUs
    "a foreign process's GPU memory is attributed to a job": Fault(
        "be60bca",
        "p2p/worker/gpu/devices.py",
        "min(max(unattributed - before, 0), unmet)",
        "min(unattributed, unmet)",
        "tests/unit/p2p/worker/gpu/test_devices.py::test_memory_in_use_before_our_jobs_counts_as_foreign",
    ),
    # Found while speeding up the tests
    "a node whose runner dies during a request claims no more jobs": Fault(
        "296acbc",
        "p2p/loops/worker_pull.py",
        "group.create_task(self._until_lost(work), name",
        "group.create_task(work, name",
        "tests/unit/p2p/loops/test_worker_lost_runner.py::test_runner_that_dies_during_a_request_is_replaced",
    ),
    "an idle leader whose disk hangs does not step down": Fault(
        "c7fcdfe",
        "p2p/raft/driver.py",
        "Persist(self._replica.journal.write(self._clock()), (), None, floor)",
        "Persist(0, (), None, floor)",
        "tests/unit/p2p/raft/test_driver_idle.py::test_idle_leader_steps_down_when_its_disk_hangs",
    ),
    "a restarted node without an address is stopped by an anchor that was frozen": Fault(
        "f794f09",
        "p2p/cluster/cluster.py",
        "self._refused_since.clear()",
        "pass",
        "tests/unit/p2p/cluster/test_roles.py::test_restarted_node_tolerates_a_stale_name_conflict_from_an_anchor",
    ),
    "the request after an unreadable one fails": Fault(
        "24f4655",
        "p2p/api/app.py",
        "response.force_close()",
        "pass",
        "tests/unit/p2p/api/server/test_connections.py::test_unreadable_body_gets_connection_close",
    ),
    "the doctor crashes when a node closes its event stream": Fault(
        "9bdf662",
        "coordination/http/connection.py",
        "sock.settimeout(silence)\n                except",
        "connection.sock.settimeout(silence)\n                except",
        "tests/unit/p2p/cli/test_doctor_facts.py::test_members_are_queried_directly_and_a_hung_one_hides_no_other",
    ),
    # Outages and guarantees
    "p2pctl gives each retry of a request a different name": Fault(
        "f207d4d",
        "coordination/http/connection.py",
        ', "X-P2P-Asked-As": new_key()}',
        "}",
        "tests/unit/p2p/api/server/test_forward.py::test_p2pctl_keeps_the_request_name_across_retries",
    ),
    "a node that forwards to no other forgets the requests that it rejected": Fault(
        "f207d4d",
        "p2p/api/server/forward.py",
        "REQUEST_NAME.set(RequestName(forwarded.name, forwarded.at_ms))\n            return",
        "return",
        "tests/unit/p2p/api/server/test_forward.py::test_single_voter_remembers_rejected_requests",
    ),
    "a job finds the node's packages instead of its user's": Fault(
        "35f214b",
        "p2p/worker/start_specs.py",
        "job_environment.environment(os.environ, commands)",
        '{**os.environ, "PYTHONPATH": str(job_environment.ROOT)}',
        "tests/cluster/jobs/test_job_environment.py::test_job_imports_the_same_modules_as_in_the_shell",
    ),
    "a runner exits when the disk has no space for its log": Fault(
        "110ff31",
        "p2p/runner/daemon.py",
        "with contextlib.suppress(OSError):\n        os.write(2",
        "if True:\n        os.write(2",
        "tests/unit/p2p/test_full_disk.py::test_runner_survives_a_full_log_disk",
    ),
    "a full disk leaves half a line in coordination.log": Fault(
        "6a3f352",
        "coordination/event_log.py",
        "if written < len(data):",
        "if False:",
        "tests/unit/p2p/test_full_disk.py::test_a_disk_that_becomes_full_leaves_no_half_line_in_a_log",
    ),
    "a rejected request is carried out later": Fault(
        "5f082f5",
        "coordination/queue/state_machine.py",
        'ask, asked_ms = getattr(command, "ask", "")',
        'ask, asked_ms = ""',
        "tests/unit/coordination/queue/test_keys.py::test_rejected_request_stays_rejected_after_the_state_changes",
    ),
    "an earlier request with the key of a rejected one is carried out": Fault(
        "01e4a34",
        "coordination/queue/state_machine.py",
        "asked_ms < asked_again_ms[0]",
        "False",
        "tests/unit/coordination/queue/test_keys.py::test_request_sent_before_a_rejection_of_its_key_is_rejected_too",
    ),
    "a node that was frozen treats requests queued in its socket as new": Fault(
        "01e4a34",
        "p2p/api/server/forward.py",
        "time.time() - self._context.seconds_in_socket()",
        "time.time()",
        "tests/unit/p2p/api/server/test_forward.py::test_time_in_the_socket_counts_toward_the_age_of_a_request",
    ),
    "a leader that is cut off denies what its successor has acknowledged": Fault(
        "fb612aa",
        "p2p/api/server/context.py",
        "and await self._leads_for_sure() and",
        "and",
        "tests/unit/p2p/api/server/test_forward.py::test_partitioned_leader_does_not_deny_that_an_entry_exists",
    ),
    "a submission fails while its leader is being deposed": Fault(
        "fb612aa",
        "p2p/api/server/forward.py",
        "if problem.status not in (503, 504) or isinstance(problem, Defect):",
        "if True:",
        "tests/unit/p2p/api/server/test_forward.py::test_request_is_retried_while_a_deposed_dispatcher_is_still_open",
    ),
    "a healthy job is killed because its node was briefly unreachable": Fault(
        "0efac96",
        "coordination/leader/attempts.py",
        "if not attempts or (level := leader.level()) < 2:",
        "if True:",
        "tests/unit/coordination/leader/placing/test_absent_nodes.py::test_job_resumes_if_its_node_returns_in_time",
    ),
    "a day of training restarts after half a minute of silence": Fault(
        "0efac96",
        "coordination/leader/leases.py",
        "return max(self.lease_ms, wanted)",
        "return self.lease_ms",
        "tests/unit/coordination/leader/placing/test_absent_nodes.py::test_leader_waits_longer_for_a_job_that_has_run_longer",
    ),
    "the only voter rejects writes that wait for its slow disk": Fault(
        "95646c6",
        "p2p/raft/replica.py",
        "if self._leader_state is None or self.config.voters == (self.me,):",
        "if self._leader_state is None:",
        "tests/unit/p2p/raft/test_driver.py::test_sole_voter_stays_leader_while_its_disk_hangs",
    ),
    "one long command pads every line of a pipe": Fault(
        "2c0ef32",
        "p2p/cli/output/terminal.py",
        "min(width, MOST_PADDING)",
        "width",
        "tests/unit/p2p/cli/output/test_terminal.py::test_one_long_cell_does_not_pad_every_other_line_of_a_pipe",
    ),
    "a fleet has at most 64 hosts": Fault(
        "2c0ef32",
        "p2p/deploy/inventory.py",
        "found[:NAMED_OF_MANY]",
        "found",
        "tests/unit/p2p/deploy/test_inventory.py::test_a_fleet_may_have_hundreds_of_hosts",
    ),
    "any client can read jobs through a proxy on the same machine": Fault(
        "3992194",
        "p2p/api/server/security.py",
        " and not _came_through_proxy(request):",
        ":",
        "tests/unit/p2p/api/server/test_security.py::test_request_through_a_local_proxy_needs_the_token",
    ),
    "a GPU without dedicated memory is never offered": Fault(
        "dce013c",
        "p2p/worker/gpu/nvml.py",
        "if error.code != NOT_SUPPORTED or not whole:",
        "if True:",
        "tests/unit/p2p/worker/gpu/test_nvml.py::test_gpu_with_unified_memory_reports_the_machines_memory",
    ),
    "a job gets two MIG instances and sees one": Fault(
        "f23c05b",
        "coordination/scheduling/fit.py",
        "and (need.gpus == 1 or not gpu.alone)",
        "and True",
        "tests/unit/coordination/scheduling/test_reasons.py::test_mig_instances_are_never_assigned_together",
    ),
    "a client that reconnects to the event stream gets all events again": Fault(
        "8be570c",
        "p2p/api/routes/events.py",
        "if last:  # an",
        "if after is None and last:  # an",
        "tests/unit/p2p/api/server/test_event_relay.py::test_last_event_id_overrides_after",
    ),
    "job cgroups escape the systemd unit of their node": Fault(
        "867ecec",
        "p2p/runner/linux/groups.py",
        "if _is_delegated(path) or path.suffix in _UNITS)",
        "if _is_delegated(path))",
        "tests/unit/p2p/runner/test_groups.py::test_cgroup_delegated_to_a_unit_manager_is_not_used",
    ),
    # Failing nodes
    "one user's typo cordons the only GPU node": Fault(
        "41a2b0d",
        "coordination/leader/node_maintenance.py",
        "if not is_the_nodes_fault(node, tried, elsewhere, fits_another=fits_another, now_ms=now_ms):",
        "if False:",
        "tests/unit/coordination/scheduling/test_blame.py::test_jobs_with_a_typo_cordon_no_node",
    ),
    "an automatically cordoned node stays cordoned forever": Fault(
        "41a2b0d",
        "coordination/leader/node_maintenance.py",
        "if _is_own(mark) and now_ms >= _until_ms(mark)",
        "if False",
        "tests/unit/coordination/scheduling/test_blame.py::test_automatic_cordon_expires",
    ),
    "a node dies without an alert": Fault(
        "0084336",
        "p2p/monitoring/alerting/detectors/dead_nodes.py",
        "if member.state is State.DEAD:",
        "if False:",
        "tests/unit/p2p/monitoring/alerting/test_dead_nodes.py::test_dead_worker_alert_lists_its_gpus_and_jobs",
    ),
    "a job that was killed for its own memory limit is retried": Fault(
        "ca10bb6",
        "coordination/leader/results.py",
        "items = await decide_retries(self._leader, items)",
        "pass",
        "tests/unit/coordination/leader/test_retry_decisions.py::test_job_killed_for_its_memory_limit_is_not_retried",
    ),
    # Disks
    "the queue's write-ahead log grows to gigabytes": Fault(
        "7a94996",
        "coordination/queue/database.py",
        "self.log_bytes = pages << 12",
        "self.log_bytes += 512",
        "tests/unit/p2p/raft/journal/test_checkpoints.py::test_log_bytes_measures_the_wal_and_not_the_entries",
    ),
    "a full disk stops the node if the queue database hits it first": Fault(
        "4f61b82",
        "coordination/queue/state_machine.py",
        "if isinstance(error, OSError):\n                self._restore()",
        "if False:\n                self._restore()",
        "tests/unit/p2p/test_full_disk.py::test_entries_that_hit_a_full_disk_change_nothing_and_can_be_reapplied",
    ),
    "a node cannot be started on a full disk": Fault(
        "4f61b82",
        "p2p/main.py",
        "if not is_full(error):\n                raise",
        "raise",
        "tests/unit/p2p/test_full_disk.py::test_start_on_a_full_disk_waits_for_space_and_logs_once",
    ),
    "a worker with a full disk fails every job": Fault(
        "2120fd8",
        "p2p/worker/allocations.py",
        "return 0 if self.disk_full else max(",
        "return max(",
        "tests/unit/p2p/worker/test_allocations.py::test_worker_with_a_full_disk_takes_no_jobs_until_there_is_space",
    ),
    "the folders of finished jobs fill the disk": Fault(
        "7a0a667",
        "p2p/worker/job_folders.py",
        "if too_much <= 0:",
        "if True:",
        "tests/unit/p2p/worker/test_job_folders.py::test_folders_may_take_a_share_of_their_disk_and_the_oldest_go_first",
    ),
    "a long job loses its logs minutes after it finishes": Fault(
        "7a0a667",
        "p2p/worker/job_folders.py",
        "os.utime(folder)",
        "folder.stat()",
        "tests/unit/p2p/worker/test_job_folders.py::test_finish_time_and_failure_are_recorded_on_the_folder",
    ),
    "restored voters never elect a leader and do not report why": Fault(
        "dcc3230",
        "p2p/cluster/voter_alerts.py",
        "if not lost or len(voters) - len(lost) >= majority(len(voters)):",
        "if True:",
        "tests/unit/p2p/cluster/test_roles.py::test_losing_a_majority_of_voter_disks_raises_an_alert_with_a_remedy",
    ),
    "a voter mistakes its own disk for a copy after a reboot": Fault(
        "3eb7664",
        "p2p/raft/storage/identity.py",
        "return same_boot and not anonymous and",
        "return not anonymous and",
        "tests/conformance/test_disk_log_opening.py::test_a_device_is_compared_with_the_one_since_the_last_reboot",
    ),
    "an outdated SQLite is reported as a corrupt journal": Fault(
        "c8aa1cd",
        "p2p/raft/storage/disk.py",
        "except apsw.MisuseError as error:",
        "except apsw.AbortError as error:",
        "tests/conformance/test_disk_log_opening.py::test_outdated_sqlite_is_not_reported_as_corruption",
    ),
    # Stopping jobs
    "a job restarts from step 0 after its machine dies": Fault(
        "c09f931",
        "coordination/queue/state_machine.py",
        "if item.checkpoint is not None and member[0] <= 0:",
        "if False:",
        "tests/unit/coordination/queue/test_checkpoints.py::test_checkpoint_of_a_running_job_survives_the_loss_of_its_node",
    ),
    "SIGTERM kills the workers that a main process needs to save": Fault(
        "6bb4846",
        "p2p/runner/supervisor.py",
        "if not attempt.signal_group and not attempt.reaped and attempt.pid is not None:",
        "if False:",
        "tests/unit/p2p/runner/test_stopping.py::test_a_main_process_can_save_with_the_help_of_its_workers",
    ),
    "a process orphaned before its job's start is recorded runs forever": Fault(
        "8502b44",
        "p2p/runner/supervisor.py",
        "if owner is None and self._starts.under_way:",
        "if False:",
        "tests/unit/p2p/runner/test_starts.py::test_leftovers_are_killed_if_the_job_exits_before_its_start_is_recorded",
    ),
    "a runner misses SIGTERM while hundreds of jobs exit": Fault(
        "8c23816",
        "p2p/runner/linux/signals.py",
        "    set_listening(True)",
        "    for pair in handlers.items():\n"
        "        asyncio.get_running_loop().add_signal_handler(*pair)\n"
        "    signal.pthread_sigmask(signal.SIG_SETMASK, [])",
        "tests/unit/p2p/runner/test_signals.py::test_sigterm_is_handled_among_thousands_of_sigchlds",
    ),
    "a silent job is killed within its own time limit": Fault(
        "02d9936",
        "coordination/leader/leases.py",
        "not lease.own_limit and ",
        "",
        "tests/unit/p2p/loops/test_reaper.py::test_inactive_job_with_a_time_limit_is_not_reaped",
    ),
    "a gang loses the checkpoint of its first member": Fault(
        "c62d368",
        "coordination/queue/state_machine.py",
        " and (rank <= 0 or not command.inherits):",
        ":",
        "tests/unit/coordination/queue/test_checkpoints.py::test_checkpoint_of_another_member_never_replaces_that_of_rank_zero",
    ),
    "the checkpoint that a job saves on release is lost": Fault(
        "c62d368",
        "coordination/queue/state_machine.py",
        "if command.inherits and item.attempt == row.attempt and (item.checkpoint, item.saved) != (None, None):",
        "if False:",
        "tests/unit/coordination/queue/test_checkpoints.py::test_checkpoint_saved_after_a_release_or_cancel_is_kept",
    ),
    "a gang restarts while its previous attempt is saving": Fault(
        "c62d368",
        "coordination/leader/rounds.py",
        "heads = tuple(head for head in lane.heads if head.seq not in self.endings) if self.endings else lane.heads",
        "heads = lane.heads",
        "tests/unit/coordination/leader/test_endings.py::test_gang_restarts_after_its_first_member_has_checkpointed",
    ),
    "a gang gets a master port that is in use": Fault(
        "bf36ecf",
        "coordination/leader/rounds.py",
        "if capacity is None or not capacity.ports:",
        "if True:",
        "tests/unit/coordination/leader/placing/test_rounds.py::test_gang_gets_a_port_that_is_free_on_its_first_member",
    ),
    # Logs, upgrades
    "the log of a job that printed nothing is an error once its node is gone": Fault(
        "56a0c44",
        "p2p/worker/agent/attempt_results.py",
        "logs.empty.add(looked.empty_logs)",
        "logs.empty.add(())",
        "tests/unit/p2p/worker/agent/test_job_logs.py::test_empty_logs_are_recorded_without_a_tree_unless_they_may_have_been_lost",
    ),
    "a job with a secret waits for an upgrade of nodes that are upgraded": Fault(
        "a942c80",
        "coordination/scheduling/reasons.py",
        "elif not lacks_only_runner(feature, node.features):",
        "elif True:",
        "tests/unit/coordination/jobs/test_features.py::test_an_upgraded_node_with_an_old_runner_is_not_reported_as_needing_an_upgrade",
    ),
    "a log's first lines are reported as dropped while they are written": Fault(
        "2a78d52",
        "p2p/runner/stream.py",
        "return max(at, size)",
        "return max(at, _size(fd))",
        "tests/unit/p2p/runner/test_logs.py::test_data_written_during_a_lookup_is_not_reported_as_dropped",
    ),
    "an older build becomes a voter and halts at an entry that it cannot read": Fault(
        "d53d803",
        "p2p/cluster/voter_admin.py",
        ">= written else False",
        ">= 0 else False",
        "tests/unit/p2p/cluster/test_roles.py::test_older_build_that_cannot_read_the_journal_gets_no_vote",
    ),
    "nodes that share a log directory write each event repeatedly": Fault(
        "b18c3ff",
        "coordination/shared_log.py",
        "if event.entry <= entry and event.at_ms <= at_ms:",
        "if False:",
        "tests/unit/coordination/test_shared_logs.py::test_event_published_by_every_node_is_written_once",
    ),
    # Fairness
    "a user whose jobs are always preempted never completes one": Fault(
        "0f443e5",
        "coordination/scheduling/planner.py",
        "and attempt.spared_ms <= this.now",
        "",
        "tests/unit/coordination/scheduling/test_planner.py::test_repeatedly_preempted_job_is_spared_for_a_while",
    ),
    "a new leader restarts a job while its previous attempt is saving": Fault(
        "6001ac4",
        "coordination/leader/placement.py",
        "found = sum(map(self._still_ends, given_up))",
        "found = 0",
        "tests/unit/coordination/leader/test_endings.py::test_released_job_restarts_from_its_final_checkpoint",
    ),
    "a node that always doubts its own health shows dead nodes as alive": Fault(
        "e858307",
        "p2p/cluster/membership/core.py",
        "and self._suspicions[node].hold_back()",
        "",
        "tests/unit/p2p/cluster/membership/test_probing.py::test_permanently_unhealthy_node_eventually_declares_a_death",
    ),
    "among busy nodes, a hung one stays alive forever": Fault(
        "7adb81d",
        "p2p/cluster/membership/core.py",
        "if refused or probe.nacks or self.health.may_accuse:",
        "if refused or self.health.may_accuse:",
        "tests/unit/p2p/cluster/membership/test_probing.py::"
        "test_unhealthy_node_suspects_a_member_that_helpers_cannot_reach",
    ),
    "a batch of thousands of jobs blocks all other writes": Fault(
        "8d0400c",
        "coordination/leader/submitting/submitter.py",
        "self._submit_large(command) if len(parts_of(jobs, lists)) > 1",
        "self._submit_large(command) if False",
        "tests/unit/coordination/queue/test_parts.py::test_submit_returns_after_all_jobs_are_created",
    ),
    "a job of a large batch cannot be cancelled before it is created": Fault(
        "8d0400c",
        "coordination/queue/state_machine.py",
        "                if is_blind(command):",
        "                if command:",
        "tests/unit/coordination/queue/test_parts.py::test_commands_see_jobs_of_parts_that_are_not_created_yet",
    ),
    "the installed package shadows the modules of other packages": Fault(
        "072f13c",
        "p2p/installed.py",
        "sys.meta_path.append(_Last)",
        "sys.path.append(_HERE)",
        "tests/cluster/deploy/test_installed.py::test_conflicting_package_is_installed_after_ours",
    ),
    # Performance
    "a batch of large arrays makes every voter iterate over all members": Fault(
        "ee406d5",
        "coordination/jobs/values/indexes.py",
        "if any(before[-1] >= span[0] for before, span in pairwise(ordered)):",
        "if spans:",
        "tests/unit/coordination/queue/test_arrays.py::test_disjoint_ranges_are_not_enumerated",
    ),
    "thousands of attempts that finish together block all other writes": Fault(
        "87770d9",
        "coordination/leader/proposals.py",
        "return (items[at : at + most] for at in range(0, len(items), most))",
        "return iter((items,))",
        "tests/unit/coordination/leader/test_new_leader.py::test_large_finish_request_is_split_into_several_entries",
    ),
    "the jobs of a batch are written one by one": Fault(
        "c946a03",
        "coordination/queue/bulk.py",
        "ROWS = (100, 10, 1)",
        "ROWS = (1,)",
        "tests/unit/coordination/queue/test_query_plans.py::test_jobs_of_a_batch_are_written_together",
    ),
    # User input
    "sbatch rejects --licenses, --reservation and --mpi": Fault(
        "321b326",
        "p2p/features/slurm/commands/options.py",
        'self.warn(f"--{name} is ignored: {EXPLAINED[name]}")',
        "raise self.wrong(name, EXPLAINED[name])",
        "tests/unit/p2p/features/slurm/test_submit.py::test_ignored_options_of_the_command_line_and_of_variables_cause_warnings",
    ),
    "srun in a job rejects --mpi=pmix and other options that a step can do without": Fault(
        "321b326",
        "p2p/features/slurm/in_job/srun_options.py",
        'self.warn(f"--{name} is ignored: {_IGNORED[name]}")',
        "raise InvalidOption(name)",
        "tests/unit/p2p/features/slurm/test_batch.py::test_options_that_a_step_can_do_without_are_ignored_with_a_warning",
    ),
    "a loosely typed node name resolves only after the node has claimed": Fault(
        "19e2e54",
        "coordination/leader/core.py",
        "yield from self.members()",
        "yield from ()",
        "tests/unit/coordination/leader/test_new_leader.py::test_new_leader_resolves_names_of_nodes_that_have_not_claimed_yet",
    ),
    "a duplicate JSON key is silently dropped": Fault(
        "f535e3b",
        "config/json_text.py",
        "if len(found) < len(pairs):",
        "if False:",
        "tests/unit/config/test_json_text.py::test_duplicate_key_is_rejected",
    ),
    "an error in a YAML anchor is reported without its line": Fault(
        "f535e3b",
        "config/documents.py",
        'if key.value == "<<" and _is_plain(key)]\n    bases',
        "if False]\n    bases",
        "tests/unit/config/test_documents.py::test_merged_key_has_the_line_of_its_anchor",
    ),
    "a GPU is found only by its exact name": Fault(
        "f6ec99d",
        "coordination/jobs/names.py",
        "return re.compile(loose, re.IGNORECASE)",
        "return re.compile(model)",
        "tests/unit/coordination/jobs/test_names.py::test_gpu_model_matches_informal_names",
    ),
    # Settings
    "a heartbeat interval longer than the lease kills every job": Fault(
        "badc694",
        "config/settings.py",
        "if self.heartbeat_seconds * 2 > self.lease_seconds:",
        "if False:",
        "tests/unit/config/test_settings.py::test_heartbeat_interval_longer_than_the_lease_is_rejected",
    ),
    # Programs of earlier releases
    "a generated client cannot submit jobs": Fault(
        "2745e39c",
        "coordination/jobs/compound_fields.py",
        '{"type": "array", "items": {}}',
        '{"type": "array"}',
        "tests/unit/p2p/api/server/test_openapi.py::test_schemas_avoid_what_client_generators_drop",
    ),
    "a URL with a user name is rejected": Fault(
        "a9562801",
        "coordination/http/target.py",
        '_USER.sub(r"\\1", text) for',
        "text for",
        "tests/unit/coordination/http/test_target.py::test_user_name_and_query_of_a_url_are_ignored_with_a_warning",
    ),
    "the error for an invalid URL shows its password": Fault(
        "a9562801",
        "coordination/http/endpoint.py",
        "{shown!r} is not",
        "{url!r} is not",
        "tests/unit/coordination/http/test_target.py::test_error_for_an_invalid_url_has_no_password",
    ),
    "a file that the program rewrites does not reach its next job": Fault(
        "209b2b6f",
        "p2p/client/pinned_folder.py",
        "or bool(watch.changed()) ",
        "",
        "tests/unit/p2p/client/test_pinned_folder.py::test_own_changes_arrive_without_a_warning",
    ),
    "the job of an executor's future lacks the call's result": Fault(
        "209b2b6f",
        "p2p/client/warm/backlog.py",
        "call.assign(job)",
        "call.job = job",
        "tests/cluster/client/test_released_programs.py::test_job_of_an_executors_future_has_the_calls_result",
    ),
    "a worker that completed counts as crashed": Fault(
        "209b2b6f",
        "p2p/client/warm/supervisor.py",
        "        if not code:\n",
        "        if False:\n",
        "tests/cluster/client/test_released_programs.py::test_stored_id_of_a_worker_gives_a_small_result_and_explains_a_large_one",
    ),
    # Resuming, and p2pctl run
    "a job that started over has no warning": Fault(
        "133e7852",
        "coordination/reads/resume_warnings.py",
        "return [text(checks)] if checks else []",
        "return []",
        "tests/unit/p2p/worker/agent/test_resume_reports.py::test_warning_outlasts_later_attempts_and_notifies_once",
    ),
    "a full store evicts the earlier snapshots of a pinned job": Fault(
        "785310b7",
        "coordination/reads/files/spare_snapshots.py",
        "WHERE NOT {IS_PINNED} AND",
        "WHERE",
        "tests/unit/coordination/queue/test_attempt_snapshots.py::test_nothing_is_spare_that_the_next_attempt_or_a_pin_needs",
    ),
    "a second run resumes the first by accident": Fault(
        "662eb64f",
        "p2p/cli/run/earlier_runs.py",
        "if is_same and not continues else",
        "if False else",
        "tests/cluster/cli/test_run.py::test_only_other_programs_get_the_files_of_an_earlier_run",
    ),
    "run overwrites a result that the user has edited": Fault(
        "662eb64f",
        "p2p/cli/run/bring_back.py",
        "return self._ledger.is_unchanged(path)",
        "return True",
        "tests/cluster/cli/test_run.py::test_edited_result_of_an_earlier_run_is_not_overwritten",
    ),
    "an index is given although an earlier GPU is lost": Fault(
        "4d607886",
        "p2p/worker/gpu/names.py",
        "any(gpu.shifted for gpu in gpus)",
        "False",
        "tests/unit/p2p/worker/gpu/test_names.py::test_gpu_behind_an_irregular_one_is_named_by_uuid",
    ),
    "a job that cannot parse UUIDs gets them again": Fault(
        "4d607886",
        "coordination/leader/rounds.py",
        "if job.needs_gpu_indexes and ",
        "if False and ",
        "tests/cluster/jobs/test_gpu_names.py::test_job_that_cannot_parse_uuids_runs_again_with_indexes",
    ),
    "doctor accepts another GPU than the job was given": Fault(
        "8384c490",
        "p2p/cli/doctor/judge_gpus.py",
        "(own and seen != [own[0]])",
        "False",
        "tests/cluster/cli/test_doctor_gpus.py::test_wrong_gpu_and_cuda_error_are_problems_with_a_remedy",
    ),
    "run starts a local node when the cluster is unreachable": Fault(
        "2fe6a3dc",
        "p2p/cli/local_node.py",
        "and not _is_configured(call, client) ",
        "",
        "tests/cluster/cli/test_run.py::test_unreachable_cluster_starts_no_node",
    ),
    "RunPod's list ends after its first page": Fault(
        "78d29701",
        "examples/pools/runpod/list",
        '[ -n "$query" ] || break',
        "break",
        "tests/unit/p2p/features/pools/test_recipes.py::test_list_fails_if_a_later_page_fails",
    ),
    "vastai repeats a rental that may have succeeded": Fault(
        "78d29701",
        "examples/pools/vast/up",
        "--raw --retry 1 ",
        "--raw ",
        "tests/unit/p2p/features/pools/test_recipes.py::test_rental_that_may_have_succeeded_is_not_repeated",
    ),
    "a Pod whose node has exited is never deleted": Fault(
        "78d29701",
        "examples/pools/runpod/up",
        "until call DELETE '' '' ||",
        "until true ||",
        "tests/unit/p2p/features/pools/test_recipes.py::test_machine_that_has_lost_its_cluster_retries_its_deletion",
    ),
}


if __name__ == "__main__":
    from tests.tools.planting import main

    sys.exit(main())
