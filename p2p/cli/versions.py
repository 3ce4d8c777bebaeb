"""Reads the versions of named files from a node: a single one, or page after page.

The first request for a name has no paging parameters, because release 0.6.0 rejects them. It lists all versions at
once, without a `cursor`.
"""

from __future__ import annotations

from bisect import bisect_left
from urllib.parse import quote

from coordination.http.endpoint import JsonObject
from coordination.jobs.values.choices import Single
from p2p.cli.client import CliClient, ignoring

LARGEST_PAGE = 1_000


def read_one(client: CliClient, wanted: Single) -> JsonObject:
    """A listing with only this version. Raises LookupError if the name exists without that tag, and CliError."""
    if wanted.version:
        return client.read(wanted.path)
    with ignoring(404):
        return client.read(wanted.path)
    response = client.read(f"/files/{quote(wanted.name)}")  # for release 0.6.0; see `Single.among`
    return {**response, "versions": [wanted.among(response["versions"])], "cursor": None}


def read_newest(client: CliClient, name: str, limit: int = 0) -> JsonObject:
    """A listing of the newest `limit` versions, or of all for 0. It has a `cursor` if there are older ones."""
    response = client.read(f"/files/{quote(name)}")
    versions, cursor = response["versions"], response.get("cursor")
    while cursor and (not limit or len(versions) < limit):
        page = _page(client, name, cursor, min(limit - len(versions), LARGEST_PAGE) if limit else LARGEST_PAGE)
        versions += page["versions"]
        cursor = page["cursor"]
    if 0 < limit < len(versions):
        versions, cursor = versions[:limit], versions[limit - 1]["version"]
    return {**response, "versions": versions, "cursor": cursor}


def newest_and_around(client: CliClient, name: str, moment: float, count: int) -> list[JsonObject]:
    """The newest page of versions, and those of the `count` on each side of `moment` (unix seconds) that it lacks."""
    response = client.read(f"/files/{quote(name)}")
    newest: list[JsonObject] = response["versions"]
    cursor = response.get("cursor")
    if not cursor:
        return newest

    def created_at(number: int) -> float:
        """Of the newest version up to this number."""
        found = _page(client, name, number + 1, 1)["versions"]
        return float(found[0]["created_at"]) if found else 0.0

    is_older = moment < newest[-1]["created_at"]
    first_later = bisect_left(range(cursor), moment, key=created_at) if is_older else cursor
    return [*newest, *_page(client, name, min(first_later + count, cursor), 2 * count)["versions"]]


def _page(client: CliClient, name: str, cursor: int, limit: int) -> JsonObject:
    return client.read(f"/files/{quote(name)}?cursor={cursor}&limit={limit}")
