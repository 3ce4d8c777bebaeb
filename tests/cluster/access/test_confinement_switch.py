"""Confinement is on in a cluster that this build founds, and in one that a release has left without a record. The
admin learns where it is not complete."""

from __future__ import annotations

import os
import secrets
import socket
from contextlib import closing

import pytest

from p2p.raft.effects import Config
from p2p.raft.storage.disk import DiskLog
from p2p.raft.storage.identity import new_cluster_id
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms import kernels
from tests.support.platforms.builds import node_prefix
from tests.support.platforms.programs import needs

BEFORE_CONFINEMENT = "75a3d704"  # a release whose stored cluster has no record of it
TOKEN = "a-token-that-only-the-tests-may-have"


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    return node_prefix(BEFORE_CONFINEMENT, tmp_path_factory.mktemp("release"))


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "token").touch(mode=0o600)
    (tmp_path / "token").write_text(TOKEN)
    flags = ("--no-populate", "--host", "127.0.0.1", "--auth-token-file", str(tmp_path / "token"))
    with ClusterProcesses(tmp_path, 0, flags=flags) as made:
        made.token = TOKEN
        yield made


def done(node, *words, token=TOKEN):
    said = p2pctl(*words, via=node, cwd=node.folder, P2P_TOKEN=token)
    assert said.code == DONE, said.out + said.err
    return said


def is_on(node):
    return done(node, "--json", "cluster", "confinement").json["enabled"]


def test_founder_that_died_before_its_first_term_turns_it_on_even_without_a_token(tmp_path):
    node, id = NodeProcess(tmp_path, ["--no-populate", "--no-worker"]), new_cluster_id()
    node.data.mkdir(parents=True)
    with closing(DiskLog(node.data / "raft.db", node.node_id)) as journal:
        journal.found(id, Config((journal.load(applied=0).identity.voter,)))
    with node:
        assert node.request("GET", "/confinement")[1]["enabled"]


@pytest.mark.campaign("variants")
def test_upgrade_turns_it_on_and_a_restore_keeps_the_admins_choice(cluster, release, tmp_path):
    node = cluster.make("n1", "--no-worker", prefix=release)
    node.start()
    node.kill()
    node.prefix = []
    node.start()
    assert "ann's jobs are confined" in done(node, "cluster", "users", "add", "ann").err
    assert "confinement is off" in done(node, "cluster", "confinement", "off").out
    findings = p2pctl("--json", "cluster", "doctor", via=node, cwd=node.folder, P2P_TOKEN=TOKEN).out
    assert '"level": "warning"' in findings and '"fix": "p2pctl cluster confinement on"' in findings
    done(node, "cluster", "backup", tmp_path / "backup")
    assert "confinement is on" in done(node, "cluster", "confinement", "on").out
    restored = cluster.make("r1", "--no-worker")
    done(node, "cluster", "restore", tmp_path / "backup", "--data-dir", restored.data, "--node-id", "r1")
    restored.start()
    assert not is_on(restored)


def test_members_job_waits_on_stock_ubuntu_until_an_admin_accepts_the_risk(cluster, tmp_path):
    needs("gcc")
    as_user = [] if os.geteuid() else [needs("setpriv"), "--bounding-set=-sys_admin"]  # AppArmor exempts root
    node = cluster.make("n1", prefix=as_user)
    node.environment = {"LD_PRELOAD": str(kernels.UBUNTU_24_04.library(tmp_path)), "P2P_CONTAINER_ENGINE": "none"}
    node.start()
    member = done(node, "--json", "cluster", "users", "add", "ann").json["token"]
    done(node, "submit", "--wait", "--no-cwd", "--", "true")
    submitted = done(node, "submit", "--no-cwd", "--", "true", token=member)
    for text in (submitted.err, done(node, "why", submitted.id, token=member).out):
        assert "p2pctl fleet up --apparmor" in text and "p2pctl cluster confinement allow n1" in text
    assert node.job(submitted.id)["attempt"] == 0
    done(node, "cluster", "confinement", "allow", "n1")
    assert node.wait_for(submitted.id, "completed", "failed")["exit_code"] == 0


def test_way_out_raises_an_alert_and_why_names_it(tmp_path):
    needs("gcc")
    (tmp_path / "token").touch(mode=0o600)
    (tmp_path / "token").write_text(TOKEN)
    flags = ["--no-populate", "--host", "127.0.0.1", "--auth-token-file", str(tmp_path / "token")]
    node = NodeProcess(tmp_path / "node", flags, settings={"health": {"interval_seconds": 0.2}})
    node.token, node.environment = TOKEN, {"LD_PRELOAD": str(kernels.UBUNTU_22_04_HWE.library(tmp_path))}

    def has_alert():
        return "confinement_open" in done(node, "--json", "cluster", "alerts").out

    with socket.create_server(f"\0/tmp/dbus-{secrets.token_hex(4)}", family=socket.AF_UNIX), node:
        wait_until(lambda: "confinement is not complete on" in done(node, "cluster", "confinement").out)
        assert not has_alert()
        added = done(node, "--json", "cluster", "users", "add", "ann")
        assert "may leave its confinement through D-Bus" in added.err
        member = added.json["token"]
        wait_until(has_alert)
        job = done(node, "submit", "--no-cwd", "--", "true", token=member).out.strip()
        node.wait_for(job, "completed")
        assert "leave its confinement through D-Bus" in done(node, "why", job, token=member).out
