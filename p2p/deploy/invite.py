"""Prepares an invite on the admin's machine, which has the CA's key, and formats the line to paste."""

from __future__ import annotations

import hashlib
import shlex
from pathlib import Path

import yaml

from config.settings import UNTRUSTED
from coordination.http import authority
from p2p.deploy.certificates import Authority, names_of, trusted_authority
from p2p.deploy.inventory import NAMED_OF_MANY, HostPlan, Inventory
from p2p.deploy.join import HOME
from p2p.deploy.layout import FleetSecrets, HostLayout
from p2p.deploy.onhost.protocol import JsonObject
from p2p.deploy.service import ProbedMachine
from p2p.system.errors import CommandFailed, Usage

WITHHELD = ("alerts", "smtp", "tracing", "archive")  # settings with the addresses and passwords of the team's services
_RUN_VERIFIED = (
    "import hashlib,sys; s=sys.stdin.buffer.read(); "
    'exec(s) if hashlib.sha256(s).hexdigest()=="{digest}" else sys.exit("error: no node sent the expected join.py")'
)


def issuer(inventory: Inventory, cluster: JsonObject) -> Authority | str:
    """The inventory's CA, or the certificate of the token's if the cluster has no other. `cluster` is the response of
    ``/invites``. Raises CliError unless the CA can issue a certificate for that cluster."""
    if not (trusted := cluster["ca_fingerprints"]):
        raise CommandFailed(
            "the cluster has no token, so a new machine cannot reach it", "start its nodes with --auth-token-file"
        )
    if token_ca := cluster.get("token_ca"):
        return str(token_ca)
    found = trusted_authority(inventory, trusted)
    if found is None:
        raise Usage(
            f"an invite needs the CA that `fleet up` created, and {inventory.path} has none",
            f"copy ca.pem and ca.key to {inventory.tls_dir} from the machine that created the cluster",
        )
    found.check()
    return found


def peers_among(nodes: JsonObject) -> list[str]:
    """The addresses of live members. The inventory's may be out of date, and a new node sends its token to each."""
    live = [row for row in nodes.values() if row["state"] == "alive" and row.get("address")]
    live.sort(key=lambda row: (row["leaving"], row["role"] == "worker", row["spot"]))
    return [row["address"] for row in live[:NAMED_OF_MANY]]


def contents(
    inventory: Inventory,
    plan: HostPlan,
    ca: Authority | str,
    *,
    peers: list[str],
    release: str,
    wheel: Path,
    trusted: bool = True,
) -> JsonObject:
    """The fields `install` and `files` of an invite, for `p2p.deploy.join`. That module fills in what is not known yet:
    the home directory, the service manager and the token."""
    unknown = ProbedMachine(home=HOME, user="", uid=-1, python="", systemd=None)
    layout = HostLayout(plan.model_copy(update={"service": "nohup"}), inventory, unknown)
    files = layout.files(FleetSecrets(token="", authority=ca if isinstance(ca, Authority) else None))
    del files[layout.token]
    files[layout.peers] = (f"--peers {','.join(peers)}\n".encode(), 0o600)
    host = {**layout.spec, "service": plan.service}
    if trusted and isinstance(ca, Authority):
        files[layout.certificate] = (ca.issue(plan.node_id, names_of(plan)), 0o600)
    if not trusted:
        files[layout.ca] = (_pem(ca), 0o600)
        path, host["address"] = f"{layout.dir}/config/cluster.yaml", UNTRUSTED["host"]
        settings = yaml.safe_load(files[path][0]) | UNTRUSTED | {"tls_ca": layout.ca}
        kept = {key: value for key, value in settings.items() if key not in (*WITHHELD, "tls_cert", "tls_key")}
        files[path] = (yaml.safe_dump(kept).encode(), 0o600)
    install = {
        "host": host,
        "trusted": trusted,
        "release": release,
        "wheel": wheel.name,
        "sha256": hashlib.sha256(wheel.read_bytes()).hexdigest(),
        "extras": plan.extras,
        "reuse": plan.reuse_packages,
    }
    return {"install": install, "files": {path: [text.decode(), mode] for path, (text, mode) in files.items()}}


def untrusted_notes(inventory: Inventory, plan: HostPlan) -> list[str]:
    """What an untrusted node does not get or use of its settings, and what it gets that may be secret."""
    settings, notes = inventory.settings_of(plan), []
    unused = [key for key, is_set in (("advertise", plan.dialable), ("voter", inventory.checked(plan).voter)) if is_set]
    if unused:
        notes.append(f"an untrusted node accepts no connections and cannot vote, so it ignores {', '.join(unused)}")
    if withheld := [key for key in WITHHELD if key in settings]:
        notes.append(f"an untrusted node does not get these settings: {', '.join(withheld)}")
    if plan.env:
        notes.append(f"the machine's owner can read these variables: {', '.join(sorted(plan.env))}")
    return notes


def line(issued: JsonObject, plan: HostPlan, ca: Authority | str) -> str:
    """The command for the new machine. curl verifies nothing and sends no secret. Python checks the script's digest."""
    addresses, python = issued["addresses"], plan.python or "python3"
    download = "curl -fsSkg -m 20 --noproxy '*' \"https://$a/join.py\""
    interpreter = f"~/{shlex.quote(python[2:])}" if python.startswith("~/") else shlex.quote(python)
    program = _RUN_VERIFIED.format(digest=issued["script_sha256"])
    words = ["-I", "-c", program, ",".join(addresses), ",".join(authority.certificates(_pem(ca))), issued["token"]]
    return f"for a in {shlex.join(addresses)}; do {download} && break; done | {interpreter} {shlex.join(words)}"


def _pem(ca: Authority | str) -> bytes:
    return ca.ca if isinstance(ca, Authority) else ca.encode()
