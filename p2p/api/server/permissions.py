"""The role that each route needs. A route that is missing here needs the cluster token, and fails a test.

Handlers check ownership in addition (`p2p.api.server.ownership`).
"""

from __future__ import annotations

from enum import IntEnum

from aiohttp import web

from coordination.access.callers import Role


class Permission(IntEnum):
    """The least that a caller needs. It can be compared with a `Role`."""

    OPEN = 0  # no credentials
    VIEWER = Role.VIEWER
    MEMBER = Role.MEMBER
    ADMIN = Role.ADMIN
    NODE = Role.ADMIN + 1  # the cluster token: these routes act as a node, or return the secrets of jobs

    @property
    def label(self) -> str:
        return {Permission.OPEN: "none", Permission.NODE: "cluster token"}.get(self, self.name.lower())


OPEN, VIEWER, MEMBER, ADMIN, NODE = Permission

ROLES: dict[str, Permission] = {
    "GET /": VIEWER,
    "GET /admin/archive": VIEWER,
    "POST /admin/backup": ADMIN,
    "POST /admin/election/start": ADMIN,
    "POST /admin/leadership/transfer": ADMIN,
    "GET /admin/removed-nodes": VIEWER,
    "POST /admin/shutdown": ADMIN,
    "POST /admin/token/activate": ADMIN,
    "POST /admin/token/prepare": ADMIN,
    "GET /admin/voters": VIEWER,
    "POST /admin/voters/add": ADMIN,
    "POST /admin/voters/remove": ADMIN,
    "GET /alerts": VIEWER,
    "POST /alerts": ADMIN,
    "POST /alerts/clear": ADMIN,
    "GET /audit": ADMIN,
    "GET /ca.pem": OPEN,
    "POST /clean": ADMIN,
    "GET /costs": VIEWER,
    "GET /curves": VIEWER,
    "GET /daemons": VIEWER,
    "POST /daemons/{type}/{verb}": ADMIN,
    "GET /dashboard": OPEN,
    "GET /dashboard/{asset}": OPEN,
    "POST /delete-job-files": MEMBER,
    "GET /directory": MEMBER,
    "GET /enter/{node}/{job}/{attempt}/{program}": MEMBER,
    "GET /events": VIEWER,
    "GET /file-usage": VIEWER,
    "GET /files": VIEWER,
    "POST /files": MEMBER,
    "DELETE /files/{name}": MEMBER,
    "GET /files/{name}": VIEWER,
    "GET /gpus": VIEWER,
    "GET /gpus/hours": VIEWER,
    "GET /gpus/timeline": VIEWER,
    "GET /health": OPEN,
    "GET /invites": ADMIN,
    "POST /invites": ADMIN,
    "DELETE /invites/{node}": ADMIN,
    "GET /job_ids": VIEWER,
    "GET /job_list": VIEWER,
    "GET /job_names": VIEWER,
    "GET /jobs": VIEWER,
    "POST /jobs": MEMBER,
    "GET /jobs/{id}": VIEWER,
    "GET /jobs/{id}/entrance": MEMBER,
    "GET /jobs/{id}/files": MEMBER,
    "GET /jobs/{id}/files/{path}": MEMBER,
    "GET /jobs/{id}/graph": VIEWER,
    "GET /jobs/{id}/logs": VIEWER,
    "GET /jobs/{id}/ports": VIEWER,
    "GET /jobs/{id}/processes": VIEWER,
    "GET /jobs/{id}/reports": VIEWER,
    "POST /jobs/{id}/signal": MEMBER,
    "GET /jobs/{id}/spec": VIEWER,
    "GET /jobs/{id}/stack": VIEWER,
    "POST /jobs/{id}/stack": MEMBER,
    "POST /jobs/{id}/{verb}": MEMBER,
    "GET /join": OPEN,  # these three check a join token themselves
    "POST /join": OPEN,
    "GET /join/release": OPEN,
    "POST /join/pool": OPEN,  # so do these two
    "GET /join/pool/release": OPEN,
    "GET /join.py": OPEN,
    "GET /metrics": VIEWER,
    "GET /missing-files": VIEWER,
    "GET /nodes": VIEWER,
    "GET /nodes/{id}/files": VIEWER,
    "GET /nodes/{id}/history": VIEWER,
    "POST /nodes/{id}/readmit": ADMIN,
    "POST /nodes/{id}/remove": ADMIN,
    "POST /nodes/{id}/{verb}": ADMIN,
    "GET /notifications": VIEWER,
    "POST /notifications/address": MEMBER,
    "GET /openapi.json": VIEWER,
    "GET /peer/access": NODE,
    "GET /peer/alerts": NODE,
    "POST /peer/audit": NODE,
    "GET /peer/capabilities": NODE,
    "POST /peer/desk/{call}": NODE,
    "POST /peer/genesis": NODE,
    "POST /peer/gossip": NODE,
    "GET /peer/hello": NODE,
    "GET /peer/link": NODE,
    "GET /peer/links": NODE,
    "GET /peer/logs/{job}/{attempt}": NODE,
    "GET /peer/ports/{job}/{attempt}": NODE,
    "GET /peer/processes/{job}/{attempt}": NODE,
    "GET /peer/progress/{job}/{attempt}": NODE,
    "GET /peer/ready/{job}/{attempt}": NODE,
    "POST /peer/refused": NODE,
    "POST /peer/signal/{job}/{attempt}/{number}/{target}": NODE,
    "GET /peer/snapshot/{name}": NODE,
    "GET /peer/stack/{job}/{attempt}": NODE,
    "POST /peer/token": NODE,
    "POST /peer/token/fetch": NODE,
    "* /peer/tunnel/{node}/{path}": NODE,
    "GET /peer/usage": NODE,
    "POST /peer/wish": NODE,
    "GET /pools": VIEWER,
    "POST /pools": ADMIN,
    "DELETE /pools/{name}": ADMIN,
    "POST /pools/{name}": ADMIN,
    "POST /pools/{name}/{verb}": ADMIN,
    "GET /populator": VIEWER,
    "POST /populator/populate": ADMIN,
    "GET /ports/{node}/{job}/{attempt}/{port}/{connection}": MEMBER,
    "POST /ports/{node}/{job}/{attempt}/{port}/{connection}": MEMBER,
    "GET /quotas": VIEWER,
    "POST /quotas": ADMIN,
    "DELETE /quotas/{user}": ADMIN,
    "GET /ready": VIEWER,
    "GET /results": VIEWER,
    "POST /retention/fetched": MEMBER,
    "POST /retention/keep": MEMBER,
    "GET /schedules": VIEWER,
    "POST /schedules": MEMBER,
    "DELETE /schedules/{name}": MEMBER,
    "GET /schedules/{name}": VIEWER,
    "POST /schedules/{name}/{verb}": MEMBER,
    "GET /secrets": MEMBER,
    "DELETE /secrets/{name}": MEMBER,
    "POST /secrets/{name}": MEMBER,
    "GET /services/{name}": VIEWER,
    "GET /status": VIEWER,
    "GET /trees": MEMBER,
    "POST /trees": MEMBER,
    "POST /trees/download": NODE,
    "POST /trees/free": NODE,
    "POST /trees/hold": NODE,
    "GET /trees/{root}": MEMBER,
    "POST /trees/{root}/drop": ADMIN,
    "GET /trees/{root}/files/{path}": MEMBER,
    "POST /trees/{root}/hold": ADMIN,
    "POST /trees/{root}/keep": MEMBER,
    "GET /trees/{root}/parts": MEMBER,
    "POST /trees/{root}/parts": MEMBER,
    "POST /trees/{root}/verify": MEMBER,  # a client reports a corrupt download
    "GET /users": ADMIN,
    "POST /users": ADMIN,
    "DELETE /users/{name}": ADMIN,
    "POST /users/{name}": ADMIN,
    "DELETE /users/{name}/tokens": ADMIN,
    "POST /users/{name}/tokens": ADMIN,
    "DELETE /users/{name}/tokens/{id}": ADMIN,
    "GET /whoami": VIEWER,
    "GET /work_assignment_status": VIEWER,
    "POST /work_queue/clear": MEMBER,
    "POST /work_queue/clear_inactive_workers": ADMIN,
    "GET /work_queue/failed_attempts": VIEWER,
    "GET /work_queue/failures": VIEWER,
    "GET /work_queue/history": VIEWER,
    "POST /work_queue/purge_failed": ADMIN,
    "GET /work_queue/reasons": VIEWER,
    "POST /work_queue/release_stuck": ADMIN,
    "POST /work_queue/retry_failed": MEMBER,
    "GET /work_queue/stuck": VIEWER,
    "GET /work_queue_status": VIEWER,
    "POST /worker/claim": NODE,
    "POST /worker/complete": NODE,
    "POST /worker/fail": NODE,
    "POST /worker/heartbeat": NODE,
}


def key_of(method: str, path: str) -> str:
    """The key in `ROLES` of a route. `path` is its template without patterns, such as ``/jobs/{id}``."""
    return f"{'GET' if method == 'HEAD' else method} {path}"


def role_for(request: web.Request) -> Permission:
    """The least that this request needs. Any user may learn that a route does not exist."""
    route = request.match_info.route
    return VIEWER if route.resource is None else ROLES.get(key_of(route.method, route.resource.canonical), NODE)
