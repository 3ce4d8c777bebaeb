"""``p2pctl cluster doctor``: diagnoses problems and suggests fixes. It checks the cluster if a node responds, and this
machine.

`asking` and `machine` collect `facts` over the network and locally, and `reading` parses the responses. The pure
`judge_*` modules turn facts into findings (`coordination.findings`), which `show` prints. Nothing is changed, and a run
takes about five seconds at most, however many nodes are dead, or twenty if some are far.
The check of ``--gpus`` is separate, and submits jobs (`gpu_jobs`).
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from config.access import SettingsError, read_token
from coordination.findings.finding import Finding, Level
from coordination.http.endpoint import Endpoint
from coordination.http.target import Target
from coordination.troubles import place
from p2p.cli.call import Invocation, JsonObject
from p2p.cli.client import CliClient
from p2p.cli.doctor import asking, gpu_jobs, judge_cluster, judge_machine, judge_work
from p2p.cli.doctor.asking import Progress, ask_cluster, is_this_machine
from p2p.cli.doctor.facts import ClusterFacts, Visit
from p2p.cli.doctor.findings import as_json, warning
from p2p.cli.doctor.machine import MachineFacts, inspect_machine, token_source
from p2p.cli.parallel import at_once
from p2p.system.background import Background
from p2p.system.errors import Usage

MACHINE_SECONDS = 5.0


def examine(call: Invocation, env: Mapping[str, str], *, say: Progress) -> JsonObject:
    """``{"asked", "well", "seconds", "findings": [{check, level, node, says, fix}], "skipped": {check: reason}}``.
    Raises Usage for a bad URL."""
    begun = time.monotonic()
    folder = Path.cwd()
    target = _target(call, env, folder)
    node, silent = _first_live(target)
    address, port = node.address, node.port
    local = is_this_machine(address)
    ask = partial(ask_cluster, address, target, say, scheme=node.scheme)
    inspect = partial(inspect_machine, port, local=local, token_file=call.token_file, env=env, folder=folder)
    inspecting = Background(partial(at_once, [inspect], time.monotonic() + MACHINE_SECONDS))
    (cluster,) = at_once([ask], time.monotonic() + asking.FAR_FACTOR * MACHINE_SECONDS)
    (machine,) = inspecting.result()
    findings = judged(machine, cluster)
    after_problems = sum(finding.level is Level.PROBLEM for finding in findings)
    findings[after_problems:after_problems] = [
        warning("url", f"no node responds at {other.url}", f"Examine it with: p2pctl cluster doctor --url {other.url}")
        for other in silent
    ]
    if target.context is not None and isinstance(cluster, Visit):
        says = f"{node.url} is from the context {target.context!r}"
        findings.insert(
            after_problems, warning("context", says, "for a local node, run: p2pctl cluster context use --none")
        )
    return _result(address, findings, begun) | {"skipped": skipped_checks(machine, cluster)}


def examine_gpus(call: Invocation, say: Progress) -> JsonObject:
    """Like `examine`, for the check of the GPUs. Raises CliError."""
    begun, client = time.monotonic(), CliClient(call.target(os.environ), seconds=call.timeout)
    findings = gpu_jobs.check(client, say)
    return _result(client.connection.node.address, findings, begun)


def _result(address: str, findings: Sequence[Finding], begun: float) -> JsonObject:
    return {
        "asked": address,
        "well": not any(finding.level is Level.PROBLEM for finding in findings),
        "seconds": round(time.monotonic() - begun, 2),
        "findings": [as_json(finding) for finding in findings],
    }


def judged(machine: MachineFacts | None, cluster: ClusterFacts | Visit | None) -> list[Finding]:
    """All findings for these facts, the worst first. If no node responded, `cluster` is the failed visit."""
    findings: list[Finding] = []
    if isinstance(cluster, ClusterFacts):
        for check, (judge, all_well) in {**judge_cluster.CHECKS, **judge_work.CHECKS}.items():
            found = judge(cluster)
            findings += [Finding(check, Level.OK, all_well)] if found == [] else found or []
    if machine is not None:
        failed_visit = cluster if isinstance(cluster, Visit) else None
        for check, (judge_visit, all_well) in judge_machine.UNREACHABLE_CHECKS.items():
            findings += judge_visit(machine, failed_visit) or [Finding(check, Level.OK, all_well)]
        for check, (judge_local, all_well) in judge_machine.CHECKS.items():
            if machine.local or check not in judge_machine.LOCAL_ONLY:
                findings += judge_local(machine) or [Finding(check, Level.OK, all_well)]
    if machine is None or cluster is None:
        findings.append(_timed_out("this machine" if machine is None else "the cluster"))
    order = (Level.PROBLEM, Level.WARNING, Level.OK)
    return sorted(findings, key=lambda finding: (order.index(finding.level), place(finding.code)))


def skipped_checks(machine: MachineFacts | None, cluster: ClusterFacts | Visit | None) -> dict[str, str]:
    """The checks for which `judged` has no finding, each with the reason."""
    skipped = {}
    for check, (judge, _) in {**judge_cluster.CHECKS, **judge_work.CHECKS}.items():
        if not isinstance(cluster, ClusterFacts):
            skipped[check] = "the cluster could not be queried"
        elif judge(cluster) is None:
            # These apply only to some clusters, so they may have no finding although they have their data.
            data = {"confinement": cluster.confinement, "isolation": cluster.confinement}
            skipped[check] = "the node gave no data" if data.get(check) is None else "not relevant to this cluster"
    for check in (*judge_machine.UNREACHABLE_CHECKS, *judge_machine.CHECKS):
        if machine is None:
            skipped[check] = "checking this machine timed out"
        elif not machine.local and check in judge_machine.LOCAL_ONLY:
            skipped[check] = "possible only on the node's own machine"
    return skipped


def _timed_out(what: str) -> Finding:
    says = f"checking {what} timed out"
    return Finding("doctor", Level.PROBLEM, says, "try again; if it persists, a disk or a driver may be hanging")


def _first_live(target: Target) -> tuple[Endpoint, Sequence[Endpoint]]:
    """The first of these nodes that responds, and those before it. If none responds, the first is examined."""
    nodes = CliClient(target).connection.nodes
    if len(nodes) > 1:
        probes = [partial(node.probe, "/health", asking.ANSWER_SECONDS) for node in nodes]
        for at, response in enumerate(at_once(probes, time.monotonic() + asking.ANSWER_SECONDS)):
            if response is not None:
                return nodes[at], nodes[:at]
    return nodes[0], []


def _target(call: Invocation, env: Mapping[str, str], folder: Path) -> Target:
    """An invalid token file is reported as a finding, and the checks continue without a token. Without any token or
    context, the token file of the nodes in `folder` is used."""
    try:
        target = call.target(env)
    except Usage:
        others = {name: value for name, value in env.items() if name != "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE"}
        return replace(replace(call, token_file=None).target(others), token=None)
    if target.token is None and target.context is None and (default := token_source(None, env, folder)):
        with suppress(SettingsError):
            return replace(target, token=read_token({}, default.path))
    return target
