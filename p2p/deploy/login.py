"""Logs the user of ``p2pctl fleet up`` in, by storing a context (`config.contexts`) for the cluster.

The context has the token of a personal admin user, which is created once. It has the cluster token instead if a node
runs a release without users, or if the name is taken: an existing user may be another person, and never gets a token.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
from collections.abc import Collection

from config import contexts, submitter
from config.access import SettingsError
from config.contexts import ClusterContext
from p2p.deploy import addresses
from p2p.deploy.host import FleetHost
from p2p.deploy.inventory import Inventory
from p2p.deploy.onhost.protocol import JsonObject
from p2p.system.errors import CliError, CommandFailed


async def log_in(via: FleetHost, inventory: Inventory) -> JsonObject:
    """``{"context", "urls", "user", "role", "created", "reason"}``.

    Without a `user`, `reason` says why the context has the cluster token. Without a `context`, it says what failed: the
    cluster is running, so a failed login is no reason for the command to fail.
    """
    result: JsonObject = {"context": None, "urls": [], "user": None, "role": None, "created": False, "reason": None}
    try:
        return result | await _log_in(via, inventory)
    except (CliError, SettingsError) as error:
        return result | {"reason": str(error)}


async def _log_in(via: FleetHost, inventory: Inventory) -> JsonObject:
    name, cluster, user = await _context_name(via), await via.order("credentials"), _login_name()
    ca = await _ca_of(via)
    urls = await addresses.urls_of(inventory, ca)
    token, identity = await _stored_login(via, name, ca, user)
    # Saving first shows that the folder is writable, before a token is issued that could not be issued again.
    await asyncio.to_thread(contexts.save, name, urls, token or cluster["token"], ca)
    if token is None:
        token, identity = await _create_user(via, user)
        await asyncio.to_thread(contexts.save, name, urls, token or cluster["token"], ca)
    return {"context": name, "urls": urls, **identity}


async def _ca_of(via: FleetHost) -> str:
    if not (ca := (await via.order("credentials"))["ca"]):
        raise CommandFailed(f"{via.name}: its node has not written ca.pem; see p2pctl fleet logs")
    return str(ca)


async def _context_name(via: FleetHost) -> str:
    status = await via.ask("GET", "/status?consistency=stale")
    return contexts.name_from(f"fleet-{status['cluster_id'][:8]}")


def _login_name() -> str:
    """The name under which this person's jobs are submitted with the cluster token, as far as a user may have it."""
    name = submitter.name_in(submitter.header_of(os.environ).get(submitter.HEADER)) or ""
    return re.sub(r"[^A-Za-z0-9._@-]+", "-", name).strip("._@-")


async def _stored_login(via: FleetHost, name: str, ca: str | None, user: str) -> tuple[str | None, JsonObject]:
    """A valid personal token from the context `name`, or one of `user` from another context of the same cluster."""
    for context in await asyncio.to_thread(_contexts_of_cluster, name, ca):
        try:
            who = await via.ask("GET", "/whoami", token=context.token)
        except CommandFailed as error:
            if error.status != 401:  # the token may well be valid, so it must not be replaced
                raise
            continue
        if who["via"] == "token" and (context.name == name or who["user"] == user):
            return context.token, {"user": who["user"], "role": who["role"]}
    return None, {}


def _contexts_of_cluster(name: str, ca: str | None) -> list[ClusterContext]:
    found = []
    for other in sorted(contexts.names(), key=lambda other: other != name):
        try:
            context = contexts.load(other)
        except SettingsError:
            if other == name:
                raise
            continue
        if context.token and (other == name or (ca and context.ca and context.ca.split() == ca.split())):
            found.append(context)
    return found


async def _create_user(via: FleetHost, user: str) -> tuple[str | None, JsonObject]:
    """The new user's token, or None and the reason."""
    if not user:
        return None, {"reason": f"your login has no usable name; set {submitter.VARIABLE}"}
    try:
        if any(row["name"] == user for row in (await via.ask("GET", "/users"))["users"]):
            yours = f"if that is you, run `p2pctl cluster users token {user}` and the line that it prints"
            return None, {"reason": f"the user {user} exists already; {yours}"}
        issued = await via.ask("POST", "/users", {"name": user, "role": "admin"})
    except CommandFailed as error:
        return None, {"reason": f"the user {user} was not created: {error}"}
    return issued["token"], {"user": user, "role": "admin", "created": True}


async def forget_hosts(via: FleetHost, inventory: Inventory, removed: Collection[str]) -> None:
    """Takes the addresses of removed hosts out of the cluster's context, if there is one."""
    with contextlib.suppress(CliError, SettingsError):
        context = await asyncio.to_thread(contexts.load, await _context_name(via))
        staying = tuple(host for host in inventory.hosts if host.name not in removed)
        ca = context.ca or await _ca_of(via)
        urls = await addresses.urls_of(inventory.model_copy(update={"hosts": staying}), ca)
        await asyncio.to_thread(contexts.save, context.name, urls, context.token, ca, make_current=False)


def is_in_current_context(url: str) -> bool:
    """Blocks."""
    with contextlib.suppress(SettingsError):
        name = contexts.current_name()
        return name is not None and url in contexts.load(name).urls
    return False
