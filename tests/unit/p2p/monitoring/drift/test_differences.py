"""Which differences between real files, settings and variables are reported, and in which words."""

from __future__ import annotations

import json
import os

import pytest

from config.settings import ROOT, build
from coordination.alerts import MAX_MESSAGE
from coordination.jobs.kinds import Kinds
from p2p.monitoring.drift import differences, values
from p2p.monitoring.drift.jobs_file import JobsFile
from p2p.monitoring.drift.report import ConfigurationReport
from p2p.monitoring.drift.watch import timeouts

JOBS = """kinds:
  selfplay:
    aliases: [play]
    command: [play, "{sims}"]
    params: {sims: 100}
    timeout_seconds: 7200
"""
EDITED = JOBS.replace("100", "800")
INSTALLED_MS, APPLIED_MS, LATER_MS = 1_000, 2_000, 3_000


class Node:
    def __init__(self, folder, text=JOBS, env=None, **settings):
        folder.mkdir()
        self.folder, self.path, self.env = folder, folder / "jobs.yaml", env or {}
        self.path.write_text(text)
        own = {"node_id": folder.name, "host": "127.0.0.1", "data_dir": folder, "jobs_file": self.path}
        self.values = values.of_settings(build(own | settings), self.env)
        self.start(INSTALLED_MS)

    def start(self, now_ms=LATER_MS, code="release"):
        self.kinds, self.file = Kinds.load(self.path, self.env), JobsFile(self.path, self.folder, code)
        self.file.check(now_ms)

    def report(self):
        return ConfigurationReport(
            node=self.folder.name,
            code="release",
            file=self.file.check(LATER_MS),
            read=values.outline(self.kinds.catalogue),
            can_run_example=True,
            timeouts=timeouts(self.env),
            settings=self.values,
        )


@pytest.fixture
def node(tmp_path):
    return lambda name, *arguments, **settings: Node(tmp_path / name, *arguments, **settings)


def causes(leader, reports, applied_ms=None):
    """The leader's file is in force, or was applied. Nodes whose names start with w do not vote."""
    comparison = differences.DriftComparison(
        leader=leader.report(),
        voters={"n1", "n2", "n3"},
        kinds=leader.kinds,
        outline=values.outline(leader.kinds.catalogue),
        applied_ms=applied_ms,
    )
    return comparison.causes([leader.report(), *reports])


def found(leader, *others, applied_ms=None):
    listed = differences.listed(causes(leader, [other.report() for other in others], applied_ms))
    return {alert["alert"]: alert["says"] for alert in listed}


def test_comments_layout_units_and_stated_defaults_are_no_difference(node):
    same = """# tuned
kinds:
  selfplay: {timeout_seconds: 2h, params: {sims: 100}, command: [play, '{sims}'], aliases: [play],
             description: games, env: {}, floor: null}
"""
    leader = node("n1")
    leader.path.write_text(same)
    assert found(leader, node("n2", same)) == {}


def test_voter_with_another_file_is_named_with_both_values(node):
    says = found(node("n1"), node("n2", EDITED + "  train: {priority: 9}\n"))["voters_differ"]
    assert says.startswith("on n2, ")
    assert says.endswith("sims is 800 (100 on the leader n1), kinds.train is defined (unset on the leader n1)")


@pytest.mark.parametrize(("restarted", "other"), [("n1", "n2"), ("n2", "n1")])
def test_equal_files_blame_only_the_node_that_has_not_read_its_own(node, restarted, other):
    nodes = {name: node(name) for name in ("n1", "n2")}
    for member in nodes.values():
        member.path.write_text(EDITED)
    nodes[restarted].start()
    (says,) = found(*nodes.values()).values()
    assert says.startswith(f"on {other}, jobs.yaml has changed since the node read it")


def test_schedules_and_loops_are_compared(node):
    more = "schedules: {night: {cron: '0 3 * * *', job: {kind: play}}}\nloops: {a: {jobs: [{kind: play, priority: 3}]}}"
    says = found(node("n1", JOBS + more), node("n2", JOBS + more.replace("3", "4")))["voters_differ"]
    assert "loops.a.jobs.0.priority is 4 (3 on" in says
    assert 'schedules.night.cron is "0 4 * * *"' in says


def test_edit_on_a_worker_is_reported_even_after_the_worker_has_read_it(node):
    leader, worker = node("n1"), node("w1")
    worker.path.write_text(EDITED)
    assert "since the node read it: kinds.selfplay.params.sims is 800" in found(leader, worker)["jobs_file_differs"]
    worker.start()
    assert "only the leader's counts" in found(leader, worker)["jobs_file_differs"]


@pytest.mark.parametrize("applied_ms", [None, APPLIED_MS])
def test_stale_file_is_only_information_even_if_it_is_new_or_gets_a_comment(node, applied_ms):
    worker = node("w1")
    worker.path.write_text(JOBS + "# a note\n")
    assert list(found(node("n1", EDITED), worker, applied_ms=applied_ms)) == [None]


def test_edit_after_the_apply_is_reported_across_restarts_until_the_next_apply(node):
    leader, voter = node("n1"), node("n2")
    voter.path.write_text(EDITED)
    voter.start()
    voter.start(LATER_MS + 2)
    assert "sims is 800 (100 in force)" in found(leader, voter, applied_ms=APPLIED_MS)["jobs_file_differs"]
    assert list(found(leader, voter, applied_ms=LATER_MS + 1)) == [None]


def test_file_that_an_upgrade_replaced_is_not_an_edit(node):
    voter = node("n2")
    voter.path.write_text(EDITED)
    voter.start(code="next release")
    assert list(found(node("n1"), voter, applied_ms=APPLIED_MS)) == [None]


def test_link_that_is_repointed_to_an_old_file_is_an_edit(node, tmp_path):
    voter, old = node("n2"), tmp_path / "old.yaml"
    old.write_text(EDITED)
    os.utime(old, (0, 0))
    voter.path.unlink()
    voter.path.symlink_to(old)
    assert list(found(node("n1"), voter, applied_ms=APPLIED_MS)) == ["jobs_file_differs"]


def test_invalid_file_is_reported_with_its_line_until_it_is_restored(node):
    leader = node("n1")
    leader.path.write_text(JOBS + "    env: KEY=hunter2\n")
    assert found(leader) == {"jobs_file_invalid": f"on n1, {leader.path}:7 is invalid"}
    leader.path.write_text(JOBS)
    assert found(leader) == {}


def test_edit_that_the_populator_would_reject_is_invalid(node):
    leader = node("n1")
    leader.path.write_text(JOBS + "schedules: {night: {cron: '@daily', job: {kind: misspelt}}}\n")
    assert found(leader) == {"jobs_file_invalid": f"on n1, {leader.path}:7 is invalid"}


@pytest.mark.parametrize("is_shipped", [True, False])
def test_missing_extra_is_a_difference_only_for_the_kinds_of_the_example(node, is_shipped):
    text = (ROOT / "config/jobs.yaml").read_text() if is_shipped else JOBS
    report = node("n2", text).report().model_copy(update={"can_run_example": False})
    assert ["NumPy" in cause.says for cause in causes(node("n1", text), [report])] == [True] * is_shipped


def test_deleted_file_raises_an_alert_only_while_files_are_in_force(node):
    leader = node("n1")
    leader.path.unlink()
    assert list(found(leader)) == ["jobs_file_invalid"]
    assert list(found(leader, applied_ms=APPLIED_MS)) == [None]


def test_pipe_is_not_read_again(node):
    leader = node("n1")
    leader.path.unlink()
    os.mkfifo(leader.path)
    assert found(leader) == {}


def test_timeout_variables_are_compared_by_their_effect(node):
    leader = node("n1", env={"RINGRIFT_SELFPLAY_TIMEOUT": "14400"})
    same = node("n2", env={"RINGRIFT_SELFPLAY_TIMEOUT": "4h", "RINGRIFT_SSH_TIMEOUT": "5", "RINGRIFT_X_TIMEOUT": "no"})
    says = "on n3, RINGRIFT_SELFPLAY_TIMEOUT is unset, but the timeout of selfplay is 14400 on the leader n1"
    assert found(leader, same, node("n3"), node("w1")) == {"voters_differ": says}


def test_timeout_variable_that_contradicts_the_applied_definition_is_reported(node):
    same, other = (
        node("n2", env={"RINGRIFT_SELFPLAY_TIMEOUT": "2h"}),
        node("w1", env={"RINGRIFT_SELFPLAY_TIMEOUT": "4h"}),
    )
    says = found(node("n1"), other, same, applied_ms=APPLIED_MS)["timeout_ignored"]
    assert says.startswith("on w1, RINGRIFT_SELFPLAY_TIMEOUT is 14400")


def test_only_the_cluster_wide_settings_of_voters_are_compared(node):
    others = node("n2", files={"copies": 3}), node("n3", files={"disk_share": 0.1}), node("w1", files={"copies": 3})
    says = "on n2, files.copies is 3 (2 on the leader n1), so it would change with the leader"
    assert found(node("n1"), *others) == {"voters_differ": says}


def test_defaults_and_settings_of_another_release_are_no_difference(node):
    voter = node("n2")
    voter.values |= {"files.copies": values.value_of(3, is_default=True), "files.new": values.value_of(1)}
    assert found(node("n1"), voter) == {}


def test_location_of_the_checkout_and_order_of_webhooks_are_no_difference(node, monkeypatch):
    hooks = ["https://a.example/1", "https://b.example/2"]
    leader = node("n1", alerts={"command": [f"{ROOT}/page"], "webhooks": hooks})
    monkeypatch.setattr(values, "ROOT", "/srv/other")
    assert found(leader, node("n2", alerts={"command": ["/srv/other/page"], "webhooks": hooks[::-1]})) == {}


@pytest.mark.parametrize(
    "field",
    [
        "env: {PIN: '%s'}",
        "command: [a, '%s']",
        "params: {api_key: %s}",
        "params: {licence: a%s}",
        "params: {to: 'https://a.example/%s'}",
    ],
)
def test_secrets_and_their_digests_are_not_shown(node, field):
    def with_secret(name, secret):
        return node(name, f"kinds: {{a: {{{field % secret}}}}}", alerts={"webhooks": [f"https://a.example/{secret}"]})

    report = with_secret("n2", "7654321").report()
    text = json.dumps(differences.listed(causes(with_secret("n1", "7654322"), [report])))
    assert "alerts.webhooks differs" in text
    assert f"kinds.a.{field.partition(':')[0]}" in text
    assert "765432" not in text + report.model_dump_json()
    assert not any(value.digest in text for value in (report.settings | report.read.values).values())


def test_large_file_is_compared_as_a_whole(node, monkeypatch):
    monkeypatch.setattr(values, "MAX_VALUES", 2)
    assert "too large to list" in found(node("n1"), node("n2", EDITED))["voters_differ"]


def test_thousand_nodes_share_one_alert(node):
    worker = node("w")
    worker.path.write_text(EDITED)
    report = worker.report()
    reports = [report.model_copy(update={"node": f"w{n}"}) for n in range(1_000)]
    (message,) = differences.alerts(causes(node("n1"), reports)).values()
    assert "and 995 more" in message
    assert len(message) <= MAX_MESSAGE
