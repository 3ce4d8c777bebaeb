"""Runs the table of `tests.support.worker_scope` with the credential of a real pool machine."""

from __future__ import annotations

from contextlib import closing

import msgpack

from tests.cluster.access.test_roles import try_route
from tests.lab.lab import FromLaptop, Lab
from tests.support.worker_scope import ATTEMPT, CALLS, CLOSED_ROUTES, ENV, SECRET, Subject


def check_scope(lab: Lab, project, node: str, job: str, credential: str) -> None:
    """`job` runs on `node`. The calls that would disturb that job are made only for another one."""
    leader = lab.leader()
    project.write({"theirs/code": "of another job"})
    project.run(f"printf '{SECRET}' | p2pctl jobs secrets set THEIRS")
    options = f"--node {leader.name} --secret THEIRS --env A='{ENV}' --working-dir theirs"
    theirs = project.run(f"p2pctl submit {options} -- sleep 600").strip()
    lab.wait_for(theirs, "running")
    own, other = (Subject(name, id, lab.job(id)["working_dir"]) for name, id in ((node, job), (leader.name, theirs)))
    worker, cluster = ({"Authorization": f"Bearer {token}"} for token in (credential, lab.token))

    for host in (leader, next(host for host in lab.hosts.values() if host is not leader)):
        with closing(FromLaptop(lab, host)) as connection:
            for route in CLOSED_ROUTES:
                assert try_route(connection, route, worker)[0] == 403, route
                if " /peer/" not in route:  # which needs a node's certificate too
                    assert try_route(connection, route, cluster)[0] not in (401, 403), route
            for template in ("/trees/{}", "/trees/{}/parts?parts=0"):
                asked = ((own, worker), (other, worker), (other, cluster))
                statuses = [_send(connection, "GET", template.format(tree.root), who)[0] for tree, who in asked]
                assert statuses == [200, 403, 200], template

    with closing(FromLaptop(lab, leader)) as connection:

        def call(name: str, subject: Subject) -> tuple[int, bytes]:
            headers = worker | {"Content-Type": "application/msgpack"}
            return _send(connection, "POST", f"/peer/desk/{name}", headers, msgpack.packb(CALLS[name].body(subject)))

        for name, row in CALLS.items():
            for subject in (other, other._replace(node=node)) if row.limit == ATTEMPT else (other,):
                status, body = call(name, subject)
                assert status in (200, 403, 409) if row.limit == ATTEMPT else status == 403, (name, body)
                assert not any(text.encode() in body for text in (ENV, SECRET, other.root)), name
        assert own.root.encode() in call("describe", own)[1] and b"KEY" in call("secrets", own)[1]

    record = lab.job(theirs)
    assert (record["state"], record["attempt"], record["checkpoint"], record["snapshot"]) == ("running", 1, None, None)
    project.run(f"p2pctl cancel {theirs}; p2pctl jobs secrets delete THEIRS")


def _send(connection: FromLaptop, method: str, path: str, headers: dict[str, str], body: bytes | None = None):
    connection.request(method, path, body, headers)
    with connection.getresponse() as response:
        return response.status, response.read()
