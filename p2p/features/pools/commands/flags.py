"""The options of ``pools add`` and ``pools set``, and the request body that they become."""

import inspect
import json
import math
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, TypeVar

from config import documents, typed
from config.documents import Unreadable
from config.units import InvalidValue, seconds
from coordination.pools.names import POOL_NAME
from coordination.pools.resources import PoolResources
from p2p.cli.call import Invocation, flag, option
from p2p.system import units
from p2p.system.errors import Usage

T = TypeVar("T")
MOST_SCRIPT_BYTES = 64 << 10
_TYPED = ("settings", "resources")  # their values are YAML, and those of the other options are text
_OWN_CERTIFICATE = "or pass a key and its certificate in one PEM file: --node-option certificate=FILE"


@dataclass(frozen=True)
class PoolFlags:
    """None stands for an option that was not given."""

    resources: Annotated[Path | None, option("--resources", "FILE", "YAML file that describes each machine.")] = None
    max_nodes: Annotated[int | None, option("--max", "N", "Maximum number of machines at the same time.")] = None
    idle: Annotated[str | None, option("--idle", "TIME", "Release a node after this time without jobs (10m).")] = None
    join: Annotated[
        str | None, option("--join-timeout", "TIME", "Release a machine that has not joined by then (15m).")
    ] = None
    wall: Annotated[str | None, option("--wall-time", "TIME", "Lifetime of a machine, or `none`.")] = None
    price: Annotated[
        str | None, option("--price-per-hour", "AMOUNT", "Price of one machine. Cheap pools grow first.")
    ] = None
    budget: Annotated[str | None, option("--budget", "AMOUNT", "Limit of the pool's total spending, or `none`.")] = None
    secrets: Annotated[list[str] | None, option("--secret", "VAR[=NAME]", "Secret for the provider's commands.")] = None
    options: Annotated[
        list[str] | None, option("--option", "KEY=VALUE", "Option of the provider. KEY= removes it.")
    ] = None
    node_options: Annotated[
        list[str] | None, option("--node-option", "KEY=VALUE", "How a machine installs its node.")
    ] = None
    inventory: Annotated[
        Path | None, option("--inventory", "FILE", "Fleet inventory whose CA signs the certificate.")
    ] = None
    trusted: Annotated[
        bool | None,
        flag("--trusted/--untrusted", "Whether new machines get the cluster token, or only a worker's credential."),
    ] = None
    up: Annotated[Path | None, option("--up", "FILE", "Script that starts the machine named $1.")] = None
    down: Annotated[Path | None, option("--down", "FILE", "Script that deletes the machine named $1.")] = None
    list_script: Annotated[Path | None, option("--list", "FILE", "Script that prints the names of the machines.")] = (
        None
    )

    @property
    def scripts(self) -> dict[str, Path | None]:
        return {"up": self.up, "down": self.down, "list": self.list_script}


OPTIONS = inspect.signature(PoolFlags).parameters.values()


def check_name(name: str) -> None:
    if not re.fullmatch(POOL_NAME, name):
        rule = "up to 24 lowercase letters, digits and hyphens, starts with a letter, and does not end with a hyphen"
        raise Usage(f"{name[:80]!r} is not a valid name: a pool's name has {rule}")


def body(call: Invocation, name: str, given: PoolFlags, *, is_new: bool) -> dict[str, Any]:
    """Raises Usage."""
    conversions: list[tuple[str, str, Any, Callable[[Any], Any]]] = [
        ("resources", "--resources", given.resources, _resources),
        ("max_nodes", "--max", given.max_nodes, int),
        ("idle_seconds", "--idle", given.idle, seconds),
        ("join_seconds", "--join-timeout", given.join, seconds),
        ("wall_seconds", "--wall-time", given.wall, _or_none(seconds)),
        ("price_per_hour", "--price-per-hour", given.price, _amount),
        ("budget", "--budget", given.budget, _or_none(_amount)),
        ("secrets", "--secret", given.secrets or None, units.secrets),
        ("options", "--option", given.options or None, _options),
    ]
    found = {field: _parsed(word, value, parse) for field, word, value, parse in conversions if value is not None}
    if given.trusted is not None:
        found["trusted"] = given.trusted
    for which, path in given.scripts.items():
        if path is not None:
            found.setdefault("options", {})[which] = _parsed(f"--{which}", path, _script)
    if node := _node_options(
        call, name, given.node_options or [], given.inventory, is_new=is_new, trusted=given.trusted
    ):
        found["node"] = node
    return found


def _parsed(word: str, value: Any, parse: Callable[[Any], T]) -> T:
    try:
        return parse(value)
    except OSError as error:
        raise Usage(f"{word}: cannot read the file {value}: {error.strerror}") from None
    except Unreadable as error:
        raise Usage(f"{word}: {error.at(value)}") from None
    except ValueError as error:
        raise Usage(f"{word}: {error}") from None


def _resources(path: Path) -> dict[str, Any]:
    return typed.read(path.expanduser(), PoolResources)[0].model_dump()


def _script(path: Path) -> str:
    text = documents.read(path.expanduser(), MOST_SCRIPT_BYTES).replace("\r\n", "\n")
    if not text.strip():
        raise Unreadable("is empty")
    return text


def _or_none(parse: Callable[[str], float]) -> Callable[[str], float | None]:
    return lambda text: None if text.strip().lower() == "none" else parse(text)


def _amount(text: str) -> float:
    try:
        amount = float(text)
    except ValueError:
        amount = -1
    if not 0 <= amount < math.inf:
        raise InvalidValue(f"must be a number such as 2.50, without a currency or commas, not {text[:40]!r}")
    return amount


def _options(words: Iterable[str]) -> dict[str, str | list[str] | None]:
    """A repeated key has a list of values, and an empty value removes the option."""
    found: dict[str, list[str]] = {}
    for word in words:
        ((key, value),) = units.pairs([word]).items()
        found.setdefault(key.replace("-", "_"), []).append(value)
    return {key: values if len(values) > 1 else values[0] or None for key, values in found.items()}


def _node_options(
    call: Invocation,
    pool_name: str,
    pairs: Sequence[str],
    inventory: Path | None,
    *,
    is_new: bool,
    trusted: bool | None,
) -> dict[str, Any]:
    """Turns ``--node-option`` and ``--inventory`` of ``p2pctl nodes pools`` into the field `node` of a pool.

    The leader validates it. Raises CliError. If the cluster has its own CA, that of `inventory` issues a certificate,
    where None means the default file. A new pool gets one if it is `trusted`, where None means the cluster's default.
    With `is_new=False`, a pool gets a new certificate only if `inventory` is given, or if it becomes trusted.
    """
    options: dict[str, Any] = {}
    for pair in pairs:
        _add(options, pair)
    if isinstance(file := options.get("certificate"), str):
        options["certificate"] = _read(Path(file).expanduser())
    elif trusted is not False and (is_new or trusted or inventory is not None):
        cluster = call.client().get("/invites")
        has_own_ca = cluster["ca_fingerprints"] and not cluster.get("token_ca")
        if has_own_ca and (trusted or not is_new or cluster["trusts_new_machines"]):
            options["certificate"] = _issue(pool_name, inventory, cluster["ca_fingerprints"])
    return options


def _add(options: dict[str, Any], pair: str) -> None:
    key, equals, text = pair.partition("=")
    *sections, last = path = key.split(".")
    if not equals or not all(path):
        raise Usage(f"--node-option: {pair!r} is not KEY=VALUE")
    for section in sections:
        options = options.setdefault(section, {})
        if not isinstance(options, dict):
            raise Usage(f"--node-option: {key} conflicts with an earlier value of {section}")
    if last in options:
        raise Usage(f"--node-option: {key} is given twice")
    if not sections and not text:
        options[last] = None  # removes the option
    else:
        options[last] = _value(key, text) if path[0] in _TYPED and last not in ("advertise", "host") else text


def _value(key: str, text: str) -> Any:
    try:
        value = documents.parse_standard(text)
        json.dumps(value, allow_nan=False)
    except (TypeError, ValueError):
        raise Usage(f"--node-option: the value of {key} is not plain YAML; put it in quotes") from None
    return text if value is False and text == "off" else value  # as in memory_policy=off


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii")
    except OSError as error:
        raise Usage(f"--node-option certificate: {path}: {error.strerror}") from None
    except UnicodeError:
        raise Usage(f"--node-option certificate: {path} is not in PEM format") from None


def _issue(pool_name: str, file: Path | None, trusted: list[str]) -> str:
    from p2p.deploy import inventory as inventories  # these are slow to load
    from p2p.deploy.certificates import trusted_authority
    from p2p.system.tls import POOL_SUBJECT

    path = inventories.find(file)
    needs = "the cluster has its own CA, so the pool's nodes need a certificate"
    if not path.exists():
        raise Usage(f"{needs}, and there is no inventory {path}", f"pass the fleet's --inventory, {_OWN_CERTIFICATE}")
    inventory = inventories.load(path)
    ca = trusted_authority(inventory, trusted)
    if ca is None:
        raise Usage(
            f"{needs}, and {path} has no CA", f"copy ca.pem and ca.key to {inventory.tls_dir}, {_OWN_CERTIFICATE}"
        )
    return ca.issue(POOL_SUBJECT + pool_name, frozenset({"localhost", "127.0.0.1"})).decode()
