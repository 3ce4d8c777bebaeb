"""A name with more versions than fit on a page, through the API and `p2pctl`."""

from __future__ import annotations

import json
import os

import pytest

from tests.support.cli import p2pctl

COUNT = 230
NEWEST_FIRST = list(range(COUNT, 0, -1))


@pytest.fixture(scope="module")
def node(running_node, tmp_path_factory):
    """`many@1` has the tag `promoted` and a file of its own. The later versions alternate between two trees."""
    trees = []
    for name in ("first", "even", "odd"):
        folder = tmp_path_factory.mktemp(name)
        (folder / name).write_text(name)
        assert p2pctl("files", "put", folder, name, via=running_node).code == 0
        (version,) = running_node.request("GET", f"/files/{name}")[1]["versions"]
        trees.append({field: version[field] for field in ("root", "size", "files")})
    for number in range(1, COUNT + 1):
        body = trees[0] | {"tags": ["promoted", "a/../b"]} if number == 1 else trees[1 + number % 2]
        assert running_node.request("POST", "/files", {"name": "many", **body})[0] == 200
    return running_node


def numbers(listing):
    return [version["version"] for version in listing["versions"]]


def test_cursor_leads_through_all_versions(node) -> None:
    first = node.request("GET", "/files/many")[1]
    rest = node.request("GET", f"/files/many?cursor={first['cursor']}&limit=130")[1]
    assert (numbers(first), numbers(rest), rest["cursor"]) == (NEWEST_FIRST[:100], NEWEST_FIRST[100:], None)
    assert numbers(node.request("GET", "/files/many?cursor=1")[1]) == []


@pytest.mark.parametrize(("form", "number"), [("7", 7), ("latest", COUNT), ("promoted", 1), ("a/../b", 1)])
def test_one_version_is_listed_alone(node, form, number) -> None:
    listing = json.loads(p2pctl("files", "show", f"many@{form}", "--json", via=node).out)
    assert (numbers(listing), listing["cursor"]) == ([number], None)


@pytest.mark.parametrize("name", ["many@999", "many@absent", "many@last3", "absent", "absent@latest"])
def test_absent_version_is_not_found(node, name) -> None:
    assert [node.request("GET", f"/{route}/{name}")[0] for route in ("files", "download")] == [404, 404]


@pytest.mark.parametrize(("limit", "rows"), [(None, 100), (3, 3), (150, 150), (COUNT, COUNT), (0, COUNT)])
def test_show_prints_the_newest_versions_and_says_if_there_are_more(node, limit, rows) -> None:
    said = p2pctl("files", "show", "many", *(() if limit is None else ("--limit", str(limit))), via=node)
    assert [line.split()[0] for line in said.out.splitlines()[1:]] == [f"many@{n}" for n in NEWEST_FIRST[:rows]]
    assert ("--limit 0" in said.err) == (rows < COUNT)


def test_folder_of_unknown_origin_is_recognized_as_a_version_beyond_the_first_page(node, tmp_path) -> None:
    (tmp_path / "first").write_text("first")
    created_at = node.request("GET", "/files/many@1")[1]["versions"][0]["created_at"]
    os.utime(tmp_path, (created_at, created_at))
    said = p2pctl("files", "get", "many", tmp_path, via=node)
    assert (said.code, [path.name for path in tmp_path.iterdir()]) == (0, ["even"])
