"""The join token of a pool's machine, the command that makes the machine a node, and the node's settings.

The command downloads `p2p.access.join_script` and checks its digest. That script verifies the cluster's CA, downloads
the leader's release (`p2p.deploy.wheels`) and runs its `p2p.features.pools.machine`.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import shlex
from pathlib import Path
from typing import Any

from coordination.errors import InvalidInput
from coordination.http import authority
from coordination.pools.records import Machine, Pool
from p2p.access import join_script
from p2p.access.cluster_token import digest
from p2p.cluster.cluster import Cluster
from p2p.cluster.membership.member import State
from p2p.features.pools import node_certificate
from p2p.features.pools.node_certificate import Leader
from p2p.features.pools.node_options import merged, options_of
from p2p.features.pools.providers.base import ProviderError

MAX_COMMAND_CHARS = 1_500
MAX_ADDRESSES = 3
MAX_PEERS = 16
LOST_SECONDS = 1_800
# The settings in which a pool's node follows the leader, by section.
_INHERITED = {
    "cluster": ("profile", "max_clock_skew_seconds"),
    "queue": ("lease_seconds", "heartbeat_seconds"),
    "files": ("copies", "replace_after_seconds", "undeclared_outputs_mb", "share_urls"),
}
# Its arguments are the script's digest, the addresses, and the CAs' fingerprints. It sends no secret, so it needs no
# verified connection. It retries for about a minute, because a new machine's network may not be up yet. It has no
# single quote, `$` or `%`, and Python 3.6 can run it, so that the script can report a version that is too old.
_BOOTSTRAP = r"""import hashlib,http.client as h,ssl,sys,time
d=sys.argv.pop(1);e={}
for a in (sys.argv[1].split(",")+[0])*7:
 if not a:time.sleep(8);continue
 try:
  if sys.argv[2]=="none":c=h.HTTPConnection(a,timeout=15)
  else:c=h.HTTPSConnection(a,timeout=15,context=ssl._create_unverified_context())
  c.request("GET","/join.py");r=c.getresponse();s=r.read(1<<20);c.close()
  if hashlib.sha256(s).hexdigest()==d:break
  e[a]="it runs another release" if r.status==200 else "HTTP "+str(r.status)
 except Exception as x:e[a]=str(x)
else:sys.exit("error: cannot download join.py from any node: "+str(e))
exec(s)"""


def new_token() -> tuple[str, str]:
    """A join token, and the `Machine.token_digest` for it."""
    token = join_script.POOL_PREFIX + secrets.token_urlsafe(32)
    return token, digest(token)


async def join_command(pool: Pool, name: str, token: str, cluster: Leader) -> str:
    """The line that makes the machine `name` a node. It is one simple command, to which a provider may append options.

    `cluster` is the leader's `NodeParts` or `Context`: anything with their attributes `cluster` and `secrets`. Raises
    ProviderError if the machine could not join, so that it is not requested.
    """
    try:
        python = options_of(pool).python
        await node_certificate.usable(pool, cluster)
    except InvalidInput as error:
        raise ProviderError(f"its nodes cannot join: {error}") from None
    script, fingerprints = await asyncio.to_thread(_digests, cluster.cluster.settings.tls_ca)
    interpreter = f"~/{shlex.quote(python[2:])}" if python.startswith("~/") else shlex.quote(python)
    program = 'exec("""' + _BOOTSTRAP.replace("\n", "\\n") + '""")'
    addresses = peers_of(cluster.cluster)[:MAX_ADDRESSES]
    while addresses:
        words = ["-I", "-c", program, script, ",".join(addresses), fingerprints, token, name]
        if len(line := f"{interpreter} {shlex.join(words)}") < MAX_COMMAND_CHARS or len(addresses) == 1:
            return line
        addresses.pop()
    raise ProviderError("its nodes cannot join, because no node of the cluster accepts connections")


def peers_of(cluster: Cluster) -> list[str]:
    """The addresses of live members, those first that are likely to be there when a queued machine starts."""
    voting = cluster.voting()
    members = [one for one in cluster.members() if one.state is State.ALIVE and one.node not in cluster.lock_out.nodes]
    members.sort(key=lambda one: (bool(one.meta.get("leaving")), bool(one.meta.get("spot")), one.node not in voting))
    return [one.address for one in members if one.address][:MAX_PEERS]


def node_settings(pool: Pool, machine: Machine, cluster: Cluster) -> dict[str, Any]:
    """The settings of a machine's node, without those that depend on the machine's folder and ports."""
    defaults: dict[str, Any] = {
        section: {name: getattr(getattr(cluster.settings, section), name) for name in names}
        for section, names in _INHERITED.items()
    }
    defaults["cluster"]["lost_seconds"] = LOST_SECONDS
    defaults |= {"work": {"drain_on_sigterm": True}, "populator": {"enabled": False}}
    defaults["local_reads"] = cluster.settings.auth_token is None  # other users may have a login on the machine
    if pool.wall_seconds is not None and pool.provider == "command":  # the other providers know the exact time
        defaults["work"]["ends_at"] = machine.requested_ms / 1000 + pool.wall_seconds
        defaults["work"]["notice_seconds"] = pool.notice_seconds
    own = {"node_id": machine.name, "pool": pool.name, "peers": peers_of(cluster)}
    return merged(defaults, options_of(pool).settings) | own


def _digests(ca: Path | None) -> tuple[str, str]:
    """The digest of the join script, and the fingerprints of the CAs. Blocks."""
    fingerprints = ",".join(authority.certificates(ca.read_bytes())) if ca else join_script.NO_TLS
    return hashlib.sha256(Path(join_script.__file__).read_bytes()).hexdigest(), fingerprints
