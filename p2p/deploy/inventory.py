"""The inventory, ``hosts.yaml``: the hosts of a fleet and their settings.

A mistake would affect every host, so the whole file, including node settings, is validated before connecting. Errors
give the file, line and field, and suggest the closest valid word.
"""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
import secrets
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, field_validator

from config import contexts, documents, typed
from config.access import DEFAULT_PORT, SettingsError, read_token, with_home
from config.documents import Document, Unreadable
from config.settings import MAX_PEERS, NODE_ID, NodeName, Settings, build, is_address
from config.typed import InvalidField, Place, nearest
from p2p.system.errors import Usage
from p2p.worker.machine.resources import ResourcesFile

DEFAULT_FILE = Path("config/hosts.yaml")
NAMED_OF_MANY = 16  # the number of hosts listed as peers in a fleet of more than MAX_PEERS
PLACEHOLDER = "x" * 32  # replaces the token during validation
# Settings that fleet manages, and the inventory keys that control them.
DECIDED_HERE = {
    "node_id": "node_id", "port": "p2p_port", "advertise": "advertise", "peers": "the list of hosts",
    "priority": "priority", "voter": "voter", "worker": "worker", "resources": "resources", "data_dir": "data_dir",
    "log_dir": "dir", "auth_token_file": "token_file", "auth_token": "token_file", "adopt": "a manual start",
    "spot": "spot",
}  # fmt: skip
DECIDED_BY_TLS = dict.fromkeys(("tls_cert", "tls_key", "tls_ca"), "tls_dir, or remove `tls: true`")
_VARIABLE = re.compile(r"^[A-Za-z_][A-Za-z0-9_]*$")
_FOLDER = re.compile(r"^(?!-)[A-Za-z0-9_./~+@-]+$")  # it becomes part of a systemd unit and a shell script

_HOME = re.compile(r"^\$(HOME|\{HOME\})(?=/|$)")
_SSH = re.compile(r"(\[[^\[\]]+\]|[^:\[\]]+)(?::([0-9]{1,5}))?")

Port = Annotated[int, Field(ge=1, le=65_535)]


class HostFields(BaseModel):
    """The keys of a host, and of `defaults`. Mappings are merged with those of `defaults` key by key."""

    model_config = ConfigDict(extra="forbid", strict=True)

    address: str | None = Field(
        None, min_length=1, description="SSH address with optional port (default: the host's name)"
    )
    port: Port | None = Field(None, description="SSH port (default: from ~/.ssh/config, or 22)")
    user: str | None = Field(None, min_length=1, description="SSH user (default: from ~/.ssh/config, or yours)")
    key: str | None = Field(None, description="SSH private key (default: the agent's keys and ~/.ssh/id_*)")
    node_id: NodeName | None = Field(None, description="Node id (default: the host's name)")
    p2p_port: Port = Field(DEFAULT_PORT, description="The node's port")
    advertise: str | None = Field(None, description="Address for other nodes, or none (default: address:p2p_port)")
    priority: int | None = Field(None, ge=-1_000, le=1_000, description="The highest is preferred as leader")
    voter: bool | None = Field(None, description="true requests a vote, and false never votes (default: automatic)")
    worker: bool | None = Field(None, description="Whether the node runs jobs (default: true)")
    spot: bool | None = Field(None, description="A short-lived machine; others are preferred for votes and files")
    resources: dict[str, Any] = Field(default_factory=dict, description="Overrides for detected resources")
    labels: dict[str, str] = Field(
        default_factory=dict, description="Labels that jobs can require; `zone` names the site"
    )
    python: str | None = Field(None, description="Interpreter (default: Python 3.11+ from PATH, or from uv)")
    reuse_packages: bool = Field(False, description="Install only this project, using the packages of `python`")
    extras: list[str] = Field(default_factory=list, description="Package extras, such as [examples]")
    dir: str = Field("p2p-fleet", description="Installation directory, relative to the home directory")
    data_dir: str | None = Field(None, description="Data directory (default: DIR/data/NODE_ID)")
    env: dict[str, str] = Field(
        default_factory=dict, description="Environment of the node and its jobs; confined jobs inherit only a part"
    )
    service: Literal["auto", "systemd", "nohup"] = Field("auto", description="What runs the node; auto prefers systemd")
    unit: str = Field("p2p-orchestrator", pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]*$", description="systemd unit name")
    settings: dict[str, Any] = Field(default_factory=dict, description="cluster.yaml settings for this host")

    @field_validator("resources")
    @classmethod
    def _offered(cls, value: dict[str, Any]) -> dict[str, Any]:
        return typed.fit(ResourcesFile, value).model_dump(mode="json", exclude_unset=True)

    @field_validator("key")
    @classmethod
    def _own_file(cls, value: str | None) -> str | None:
        return str(with_home(Path(value))) if value else value

    @field_validator("dir", "data_dir")
    @classmethod
    def _plain_folder(cls, value: str | None) -> str | None:
        value = _HOME.sub("~", value) if value is not None else None
        if value is not None and value.startswith("~") and value.partition("/")[0] != "~":
            raise ValueError("~ is the home of the host's user; use a full path for another user's home")
        if value is not None and (not _FOLDER.fullmatch(value) or ".." in value.split("/")):
            raise ValueError("use only letters, digits and . _ - + @ /, without '..'")
        return value

    @field_validator("advertise")
    @classmethod
    def _dialable(cls, value: str | None) -> str | None:
        if value is not None and value != "none" and not is_address(value):
            raise ValueError(f"must be HOST:PORT, such as 10.0.0.7:{DEFAULT_PORT}, or none, not {value!r}")
        return value

    @field_validator("env")
    @classmethod
    def _variables(cls, value: dict[str, str]) -> dict[str, str]:
        for name, text in value.items():
            if not _VARIABLE.fullmatch(name):
                raise ValueError(f"{name!r} is not a valid variable name")
            if name.startswith(("RINGRIFT_CLUSTER_AUTH", "P2P_")):
                raise ValueError(f"{name} is set by fleet; use token_file or node_id")
            if "\n" in text or "\0" in text:
                raise ValueError(f"{name} must be one line")
        return value


def _with_address(host: Any) -> Any:
    """``box-1: 203.0.113.11`` is short for a host with only an address."""
    return {"address": host} if isinstance(host, str) else host


class InventoryFile(BaseModel):
    """The inventory of `p2pctl fleet`. `config/hosts.example.yaml` shows every key."""

    model_config = ConfigDict(extra="forbid", strict=True)

    token_file: str = Field("token", description="Token file, relative to the inventory; `up` creates it")
    tls: bool | None = Field(
        None, description="Use the CA in `tls_dir`, not the token's (default: true, or as in an existing cluster)"
    )
    tls_dir: str = Field("tls", description="CA directory, relative to the inventory; `up` creates it")
    known_hosts: str = Field("~/.ssh/known_hosts", validate_default=True, description="File of trusted SSH host keys")
    ssh_config: str | None = Field(None, description="SSH configuration (default: ~/.ssh/config if there is one)")
    settings: dict[str, Any] = Field(default_factory=dict, description="cluster.yaml settings for all hosts")
    defaults: HostFields = Field(default_factory=HostFields, description="Keys for all hosts")
    hosts: dict[str, Annotated[HostFields, BeforeValidator(_with_address)]] = Field(
        min_length=1, description="The hosts by name, each with its keys or just its address"
    )

    @field_validator("token_file", "tls_dir", "known_hosts", "ssh_config")
    @classmethod
    def _own_files(cls, value: str | None) -> str | None:
        return str(with_home(Path(value))) if value is not None else None


class HostPlan(HostFields):
    """One host with all defaults filled in. `name` is its key in the inventory, which the command line uses too."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    name: str
    address: str
    node_id: str
    advertise: str

    @property
    def dialable(self) -> bool:
        return self.advertise != "none"


class Inventory(BaseModel):
    model_config = ConfigDict(frozen=True)

    path: Path
    token_file: Path
    tls: bool | None = Field(description="Whether fleet manages certificates; with None, `credentials` decides")
    tls_dir: Path
    known_hosts: Path
    ssh_config: Path | None
    settings: dict[str, Any]
    hosts: tuple[HostPlan, ...]
    lines: dict[str, int] = Field(default_factory=dict, description="Each host's first line in the file")

    @property
    def peers(self) -> list[str]:
        """The peer addresses for every node. A large fleet lists only some, since any live member can admit a node."""
        found = [host.advertise for host in self.hosts if host.dialable]
        return found if len(found) <= MAX_PEERS else found[:NAMED_OF_MANY]

    def chosen(self, limit: str | None, skip: str | None = None) -> tuple[HostPlan, ...]:
        """The hosts of ``--limit a,b``, or all without it, except those of ``--skip c,d``. Raises Usage."""
        wanted = self.named("--limit", limit) if limit is not None else {host.name for host in self.hosts}
        unwanted = self.named("--skip", skip) if skip is not None else set()
        left = tuple(host for host in self.hosts if host.name in wanted - unwanted)
        if not left:
            raise Usage("--skip: leaves no host")
        return left

    def named(self, flag: str, names: str) -> set[str]:
        """The hosts in the comma-separated value of `flag`. Raises Usage."""
        found = {name for name in (part.strip() for part in names.split(",")) if name}
        known = {host.name for host in self.hosts}
        by_node_id = {host.node_id: host.name for host in self.hosts if host.node_id not in known}  # as in alerts
        found = {by_node_id.get(name, name) for name in found}
        for name in sorted(found - known):
            raise Usage(f"{flag}: {self.path} has no host {name!r}{nearest(name, known)}")
        if not found:
            raise Usage(f"{flag}: names no host")
        return found

    def settings_of(self, host: HostPlan) -> dict[str, Any]:
        """The content of the host's cluster.yaml, without its folders. Raises SettingsError."""
        self.checked(host)
        return self._values(host)

    def checked(self, host: HostPlan) -> Settings:
        """The settings as the node will read them. Raises SettingsError."""
        return build(self._complete(self._values(host)))

    def _values(self, host: HostPlan) -> dict[str, Any]:
        values = _merged(self.settings, host.settings)
        values |= {"node_id": host.node_id, "port": host.p2p_port, "advertise": host.advertise}
        # A single host needs no peers: it founds the cluster immediately.
        values["peers"] = self.peers if len(self.hosts) > 1 else []
        for key in ("priority", "voter", "worker", "spot"):
            if getattr(host, key) is not None:
                values[key] = getattr(host, key)
        # Rented hosts run the jobs of config/jobs.yaml only if the owner enables the populator.
        populator = values.get("populator") or {}
        values["populator"] = {"enabled": False, **populator} if isinstance(populator, dict) else populator
        return values

    def _complete(self, values: dict[str, Any]) -> dict[str, Any]:
        """Adds the settings that only `p2p.deploy.host` knows, so that the whole can be checked."""
        files = dict.fromkeys(DECIDED_BY_TLS, "pem") if self.tls else {}
        anywhere = "0.0.0.0"  # noqa: S104 - every host of a fleet has its token
        return {"host": anywhere} | values | files | {"data_dir": "data", "auth_token": PLACEHOLDER}


def find(given: Path | None) -> Path:
    """The inventory's path: `given`, or else DEFAULT_FILE if it exists, or else the one in the user's config folder."""
    if given is not None or os.path.lexists(DEFAULT_FILE):
        return given or DEFAULT_FILE
    try:
        return contexts.folder() / "fleet" / DEFAULT_FILE.name
    except SettingsError:
        return DEFAULT_FILE


def parse(path: Path, text: str) -> Inventory:
    """Validates the YAML `text` as if it were in the file `path`. Raises Usage with the line number."""
    document = documents.parse(text)
    try:
        return _inventory(path, typed.fit(InventoryFile, document.value), document)
    except InvalidField as error:
        raise Usage(f"{path}:{document.line_of(*error.where)}: {error}") from None


def load(path: Path) -> Inventory:
    """Reads and validates an inventory. Raises Usage with the line number."""
    return _checked(path, *_read(path))


def load_with(path: Path, name: str, keys: dict[str, Any]) -> tuple[Inventory, HostPlan]:
    """The inventory with these further `keys` for a host, and that host. A host that is not listed is added, by default
    as one that accepts no connections. Raises Usage."""
    file, document = _read(path)
    _checked(path, file, document)  # so that a mistake in the file is reported with its line
    if name in file.hosts:
        own = file.hosts[name].model_dump(exclude_unset=True)
    else:
        own = {"address": name if NODE_ID.fullmatch(name) and is_host(name) else "localhost", "advertise": "none"}
    try:
        hosts = {**file.hosts, name: typed.fit(HostFields, _merged(own, keys))}
        inventory = _inventory(path, file.model_copy(update={"hosts": hosts}), document)
    except InvalidField as error:
        raise Usage(f"{'NAME or --set' if keys else 'NAME'}: {error}") from None
    return inventory, next(host for host in inventory.hosts if host.name == name)


def _read(path: Path) -> tuple[InventoryFile, Document]:
    try:
        return typed.read(path, InventoryFile)
    except FileNotFoundError:
        places = f"{DEFAULT_FILE} or {path}" if path != DEFAULT_FILE and path == find(None) else path
        hint = "run this where the fleet was installed from, or pass --inventory; for a new fleet: p2pctl fleet up HOST"
        raise Usage(f"there is no inventory {places}", hint) from None
    except OSError as error:
        raise Usage(f"{path}: {error.strerror}") from None
    except Unreadable as error:
        raise Usage(error.at(path), "config/hosts.example.yaml explains every key") from None


def _checked(path: Path, file: InventoryFile, document: Document) -> Inventory:
    try:
        return _inventory(path, file, document)
    except InvalidField as error:
        raise Usage(f"{path}:{document.line_of(*error.where)}: {error}") from None


def _inventory(path: Path, file: InventoryFile, document: Document) -> Inventory:
    folder = path.resolve().parent
    hosts = tuple(_host(name, own, file.defaults) for name, own in file.hosts.items())
    every_settings = (file.settings, *(host.settings for host in hosts))
    has_own_certificates = any(settings.get(key) for settings in every_settings for key in DECIDED_BY_TLS)
    inventory = Inventory(
        path=path,
        token_file=folder / file.token_file,
        tls=False if file.tls is None and has_own_certificates else file.tls,
        tls_dir=folder / file.tls_dir,
        known_hosts=folder / file.known_hosts,
        ssh_config=folder / file.ssh_config if file.ssh_config else _users_ssh_config(),
        settings=file.settings,
        hosts=hosts,
        lines={host.name: document.line_of("hosts", host.name) for host in hosts},
    )
    decided = DECIDED_HERE | (DECIDED_BY_TLS if file.tls else {})
    of_hosts = [(("hosts", name), own.settings) for name, own in file.hosts.items()]
    for where, settings in [((), file.settings), (("defaults",), file.defaults.settings), *of_hosts]:
        for key in settings:
            if key in decided:
                place = (*where, "settings", key)
                raise InvalidField(place, f"is managed by fleet; use {decided[key]}", field=place[-2:])
    if not inventory.peers and len(hosts) > 1:
        raise InvalidField(("hosts",), "all hosts have `advertise: none`, so no node can be reached")
    _check_unique(inventory)
    for host in hosts:
        try:
            inventory.checked(host)
        except SettingsError as error:
            places: list[Place] = [("hosts", host.name, "settings"), ("defaults", "settings"), ("settings",)]
            written = next((at for at in places if document.has(*at, *error.where)), places[-1])
            raise InvalidField((*written, *error.where), f"settings of {host.name}: {error}", field=()) from None
    return inventory


def _users_ssh_config() -> Path | None:
    usual = Path("~/.ssh/config").expanduser()
    return usual if usual.exists() else None


def _host(name: str, own: HostFields, defaults: HostFields) -> HostPlan:
    """Applies the defaults to a host. Raises InvalidField."""
    fields = {key: getattr(defaults, key) for key in defaults.model_fields_set}
    for key in own.model_fields_set:
        value = getattr(own, key)
        fields[key] = _merged(fields.get(key) or {}, value) if isinstance(value, dict) else value
    fields["address"], port = split_port(fields.get("address") or name)
    if port is not None and own.port not in (None, port):
        raise InvalidField(("hosts", name, "port"), f"is {own.port}, but the address has port {port}")
    fields["port"] = fields.get("port") if port is None else port
    fields["node_id"] = fields.get("node_id") or name
    if not NODE_ID.fullmatch(fields["node_id"]):
        raise InvalidField(("hosts", name), "is not a valid node id; set node_id")
    if not is_host(fields["address"]):
        hint = "; set the user with `user`" if "@" in fields["address"] else ""
        raise InvalidField(("hosts", name, "address"), f"{fields['address']!r} is not a host name or address{hint}")
    fields["advertise"] = (
        fields.get("advertise") or f"{bracketed(fields['address'])}:{fields.get('p2p_port', DEFAULT_PORT)}"
    )
    try:
        return typed.fit(HostPlan, {"name": name, **fields})
    except InvalidField as error:  # caused by a combination with `defaults`, or by the port in `address`
        raise error.inside(("hosts", name)) from None


def split_port(address: str) -> tuple[str, int | None]:
    """Splits ``203.0.113.11:40022`` into host and SSH port. An IPv6 address needs brackets to have a port."""
    match = _SSH.fullmatch(address)
    if match is None:
        return address, None
    return match[1].strip("[]"), int(match[2]) if match[2] else None


def is_host(address: str) -> bool:
    if ":" not in address:
        return is_address(f"{address}:1")
    with contextlib.suppress(ValueError):
        return bool(ipaddress.IPv6Address(address))
    return False


def bracketed(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def _merged(base: dict[str, Any], over: dict[str, Any]) -> dict[str, Any]:
    """`base` with the values of `over`. Sections are merged, everything else is replaced."""
    merged = dict(base)
    for key, value in over.items():
        if not isinstance(merged.get(key), dict):
            merged[key] = value
        elif value is not None:  # a section whose lines are all commented out
            merged[key] = _merged(merged[key], value) if isinstance(value, dict) else value
    return merged


def _check_unique(inventory: Inventory) -> None:
    """Raises InvalidField if two hosts share a node id, an address or a folder."""
    seen: dict[tuple[str, object], str] = {}
    for host in inventory.hosts:
        unique: list[tuple[str, object]] = [("node_id", host.node_id)]
        if host.dialable:
            unique.append(("advertise", host.advertise))
        unique.append(("dir", (host.address, host.port, host.user, host.dir)))
        for field, value in unique:
            other = seen.setdefault((field, value), host.name)
            if other != host.name:
                shown = value if isinstance(value, str) else f"{host.dir} on {host.address}"
                raise InvalidField(("hosts", host.name, field), f"{other} has {shown} already")


def token_of(inventory: Inventory) -> str:
    """Reads the cluster's token, creating it if needed. Blocks. Raises Usage."""
    path = inventory.token_file
    try:
        if not path.exists():
            make_once(path, f"{secrets.token_hex(32)}\n".encode())
    except OSError as error:
        raise Usage(f"token_file: cannot create {path}: {error.strerror}") from None
    try:
        token = read_token({}, path)
    except SettingsError as error:
        raise Usage(str(error)) from None
    if token is None or len(token) < 16:
        raise Usage(f"auth token file {path}: must have at least 16 characters")
    return token


def make_once(path: Path, content: bytes, *, mode: int = 0o600) -> None:
    """Creates a file atomically unless it exists, so that concurrent commands agree on its content. Raises OSError."""
    new = path.with_name(f"{path.name}.{os.getpid()}.new")
    path.parent.mkdir(parents=True, exist_ok=True)
    fd = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(fd, "wb") as file:
            file.write(content)
        with contextlib.suppress(FileExistsError):  # another command created it first
            os.link(new, path)
    finally:
        new.unlink()
