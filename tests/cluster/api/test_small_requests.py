"""A small request cannot exhaust a node. The node runs under caps on its memory and CPU time, and the kernel ends it if
it exceeds the second."""

import io
import re
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.nodes import NEVER, NodeProcess

CAPS = ["prlimit", f"--data={1 << 30}", "--cpu=120"]
ONE_KIND = b"kinds: {a: {working_dir: w, command: [sh, x]}}\n"
PARAM = f"params: {{p: {'x' * 10_000}}}"
DIGITS = list(range(10))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with NodeProcess(tmp_path_factory.mktemp("capped"), ["--no-populate"], prefix=CAPS) as started:
        yield started


def apply(node, raw, query="?dry_run=1"):
    raw = raw.encode() if isinstance(raw, str) else raw
    headers = {"Content-Type": "application/octet-stream"}
    return node.request("POST", f"/definition{query}", raw=raw, headers=headers, timeout=NEVER)


def peak_bytes(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1]) << 10


def archive(files, links=()):
    raw = io.BytesIO()
    with tarfile.open(fileobj=raw, mode="w:gz", compresslevel=1) as packed:
        for name, content in {"jobs.yaml": ONE_KIND, "w/x": b"true", **files}.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            packed.addfile(member, io.BytesIO(content))
        for name, target in links:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = tarfile.SYMTYPE, target
            packed.addfile(member)
    return raw.getvalue()


def repeated_kind(kind, count):
    return f"x-k: &k {kind}\nkinds:\n" + "".join(f"  k{number}: *k\n" for number in range(count))


COSTLY = {
    "16 MiB of text": lambda: f"x-s: &s {'x' * 100_000}\nkinds: {{a: {{command: [{'*s,' * 15_000}]}}}}\n",
    "100,000 values": lambda: repeated_kind(f"{{command: [{'[],' * 990}]}}", 1_000),
    "with its placeholders filled in": lambda: f"kinds: {{a: {{{PARAM}, command: ['{'{p}' * 40_000}']}}}}\n",
    "with its params filled in": lambda: (
        f"kinds: {{a: {{{PARAM}, command: [a], working_dir: '{'{p}' * 1_300}{{q}}', "
        f"populate: {{pending: 1, vary: {{q: {list(range(900))}}}}}}}}}\n"
    ),
    "10,000 kinds": lambda: repeated_kind(
        f"{{command: [a], publish: 'n{{p}}{{q}}{{r}}', "
        f"populate: {{pending: 1, vary: {{p: {DIGITS}, q: {DIGITS}, r: {DIGITS}}}}}}}",
        1_000,
    ),
    "more than 100 paths": lambda: archive(
        {"s30/f": b"x"}, [("w/a", "../s0"), *((f"s{n}/{side}", f"../s{n + 1}") for n in range(30) for side in "ab")]
    ),
    "1,024 MiB": lambda: archive({"z": bytes(2 << 20)}, [(f"w/{n}", "../z") for n in range(600)]),
    "ignore files": lambda: archive({"w/.p2pignore": b"a\n" * (7 << 20)}),
}


@pytest.mark.parametrize("limit", COSTLY)
def test_costly_definition_is_rejected_with_its_limit(node, limit):
    status, problem = apply(node, COSTLY[limit]())
    assert status == 422 and limit in problem["detail"], problem


def test_concurrent_archives_take_less_memory_than_one_has_unpacked(node):
    """Their large file is in no working directory, to save its upload."""
    raw, before = archive({"zeros": bytes(size := 100 << 20)}), peak_bytes(node)
    with ThreadPoolExecutor(4) as threads:
        assert {status for status, _ in threads.map(apply, [node] * 4, [raw] * 4)} == {200}
    assert peak_bytes(node) - before < size


def test_ordinary_aliases_and_links_reach_the_job(node):
    text = b"""
x-base: &base {command: [sh, x], env: {WORD: &word hello, AGAIN: *word}}
kinds: {a: {<<: *base, working_dir: w}, b: {<<: *base, working_dir: v}}
"""
    script = b'test "$(cat lib/word) $(cat same)" = "$WORD $AGAIN"'
    links = [("w/lib", "../lib"), ("w/same", "lib/word"), ("v/lib", "../lib")]
    status, plan = apply(node, archive({"jobs.yaml": text, "w/x": script, "lib/word": b"hello"}, links), query="")
    assert status == 200, plan
    job = node.submit(kind="a", max_attempts=1)
    assert node.wait_for(job, "completed", "failed")["exit_code"] == 0
