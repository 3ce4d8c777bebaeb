"""A job's setup runs once per node, and again when something that it depends on has changed."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import pytest

from p2p.features.environments import runs
from p2p.features.environments.project import Project
from p2p.features.environments.worker import SetupFailed
from p2p.transfer.sending.scan import scan
from tests.support.nodes import wait_until


async def test_concurrent_jobs_share_one_run_and_its_output(node):
    line = "echo working; cat train.py > made; echo ${P2P_JOB_ID-unset} >> made"
    jobs = [node.job(setup=line) for _ in range(20)]
    await asyncio.gather(*map(node.work.make, jobs))
    assert {(job.work / "made").read_text() for job in jobs} == {"print(1)unset\n"}
    assert {(job.folder / "stderr").read_text() for job in jobs} == {"working\n"}
    node.restart()
    node.work.tidy()
    assert (await node.run("cat made", setup=line), node.builds) == ("print(1)unset", 1)


async def test_edit_of_a_file_that_was_not_read_reuses_the_result(node):
    node.project["deps.txt"] = "six"
    assert await node.run("cat made train.py", setup="cp deps.txt made") == "sixprint(1)"
    node.project["train.py"] = "print(22)"
    assert (await node.run("cat made train.py", setup="cp deps.txt made"), node.builds) == ("sixprint(22)", 1)


@pytest.mark.parametrize(
    ("line", "change"),
    [
        ("cat sub/a > made", {"sub/a": "two"}),
        ("ln sub/a made", {"sub/a": "two"}),
        ("mv sub/a made", {"sub/a": "two"}),
        ("mv sub other; ln -s other/a made", {"sub/a": "two"}),
        ("chmod +x sub/a; ln -s sub/a made", {"sub/a": "two"}),
        ("tar cf - sub | tar xOf - > made", {"sub/a": "two"}),
        ("echo sub/* > made", {"sub/b": "new"}),
        ("[ -e sub/b ] && echo yes > made || echo no > made", {"sub/b": "new"}),
        ("[ -s sub/a ] && echo yes > made || echo no > made", {"sub/a": ""}),
        ("stat -c %s sub/a > made", {"sub/a": "longer"}),
    ],
)
async def test_result_is_never_stale(node, line, change):
    node.project["sub/a"] = "one"
    before = await node.run("cat made", setup=line)
    node.project |= change
    assert await node.run("cat made", setup=line) != before


async def test_every_file_counts_if_reads_cannot_be_traced(node, monkeypatch):
    monkeypatch.setattr(Project, "folders", lambda self: [b"", b"cannot be watched"])
    for text in ("one", "two"):
        node.project["sub/a"] = text
        assert await node.run("cat made", setup="cat sub/a > made", inputs={"data": {"x": "x"}}) == text


async def test_variables_belong_to_the_key(node):
    for flavour in ("cpu", "cu121", "cpu"):
        assert await node.run("cat made", setup="echo $FLAVOUR > made", env={"FLAVOUR": flavour}) == flavour
    assert node.builds == 2


async def test_listed_files_replace_the_names_of_all_others(node):
    node.project |= {"deps/a.txt": "a", "read": "one"}
    job = {"setup": "cp read made", "setup_depends": ["deps/*.txt"]}
    for change, builds in (({}, 1), ({"new.py": "x"}, 1), ({"deps/b.txt": "b"}, 2), ({"read": "two"}, 3)):
        node.project |= change
        assert (await node.run("cat made", **job), node.builds) == (node.project["read"], builds)
    with pytest.raises(SetupFailed, match=r"setup_depends: 'dep\.txt' matches no uploaded file"):
        await node.run(setup="true", setup_depends=["dep.txt"])


@pytest.mark.parametrize("mode", ["copy", "overlay"])
async def test_setup_reads_inputs_and_depends_on_those_that_it_opened(node, mode):
    job = {"setup": "cat words/en > made", "env": {"P2P_INPUT_MODE": mode}}
    for words, other, builds in (("a", "1", 1), ("a", "2", 1), ("b", "2", 2)):
        inputs = {"words": {"en": words}, "data/other": {"x": other}}
        assert (await node.run("cat made data/other/x", inputs=inputs, **job), node.builds) == (words + other, builds)


async def test_setup_depends_on_an_input_that_is_one_mounted_file(node, tmp_path):
    for text in ("a", "b"):
        (tmp_path / text).write_text(text)
        scanned = scan(tmp_path / text)
        node.files.store.add(scanned.tree, scanned.files, link=False)
        job = node.job("cat made", setup="cat words > made", env={"P2P_INPUT_MODE": "overlay"})
        job.spec.inputs = {"words": {"root": scanned.tree.root}}
        assert (await node.start(job)).stdout == text


async def test_result_has_deletions_links_and_paths_of_the_job(node):
    node.project |= {"old/a": "a", "swap/b": "b", "Makefile": "out: train.py\n\tcp train.py out\n"}
    line = "rm -r old swap; echo x > swap; mkdir empty; ln -s /etc etc; pwd > where; printf '\\0%s/swap' $PWD > binary"
    script = "ls -d * | xargs; readlink etc; cat where; cat $(tr -d '\\0' < binary); make -q"
    for _ in range(2):
        said = await node.run(script, setup=f"{line}; make -s")
        assert said == "Makefile binary empty etc out swap train.py where\n/etc\nWORK\nx"


async def test_every_job_is_warned_of_a_process_that_its_setup_has_left(node):
    for _ in range(2):
        await node.work.make(job := node.job(setup="sleep 1000 & until grep -q sleep /proc/$!/comm; do :; done"))
        (warning,) = job.environment.warnings
        assert "its setup left sleep running in the background" in warning["message"]
    await node.work.make(job := node.job(setup="true & wait"))
    assert (job.environment.warnings, node.builds) == ([], 2)


async def test_setup_has_bash(node):
    assert await node.run("cat made", setup="source /dev/null && [[ a == a ]] && echo ok > made") == "ok"


async def test_file_that_was_linked_into_the_result_stays_the_users_own(node, tmp_path):
    (own := tmp_path / "own").write_text("one")
    await node.run(setup=f"ln {own} made")
    own.write_text("two")
    assert (await node.run("cat made", setup=f"ln {own} made"), own.stat().st_nlink) == ("one", 1)


async def test_failure_is_shared_and_is_retried_later(node, monkeypatch):
    line = "echo first; echo 'no compiler' >&2; exit 3"
    jobs = [node.job(setup=line) for _ in range(20)]
    ends = await asyncio.gather(*map(node.work.make, jobs), return_exceptions=True)
    assert {type(end) for end in ends} == {SetupFailed}
    (sentence,) = set(map(str, ends))
    assert sentence.startswith("its setup failed with exit code 3: ") and sentence.endswith("first\nno compiler")
    with pytest.raises(SetupFailed):
        await node.work.make(late := node.job(setup=line))
    assert {(job.folder / "stderr").read_text() for job in (*jobs, late)} == {"first\nno compiler\n"}
    assert node.builds == 1
    monkeypatch.setattr(runs, "REMEMBERED_SECONDS", 0.0)
    with pytest.raises(SetupFailed):
        await node.run(setup=line)
    assert node.builds == 2


async def test_setup_is_killed_when_the_last_waiting_job_is_cancelled(node):
    pids = node.folder / "pids"
    line = f"setsid sh -c 'sleep 1000 & wait' & sleep 1000 & echo $! $$ > {pids}.new; mv {pids}.new {pids}; wait"
    jobs = [node.job(setup=line) for _ in range(2)]
    first, second = (asyncio.create_task(node.work.make(job)) for job in jobs)
    await asyncio.to_thread(wait_until, lambda: pids.exists() and all(job.doing for job in jobs))
    first.cancel()
    await asyncio.wait([first])
    assert Path(f"/proc/{pids.read_text().split()[1]}").exists(), "the other one still waits"
    second.cancel()
    await asyncio.wait([second])
    assert [pid for pid in Path("/proc").glob("[0-9]*") if _folder_of(pid).startswith(str(node.folder))] == []
    assert not list(node.folder.glob("setup/*/_*"))


def _folder_of(pid):
    try:
        return str((pid / "cwd").readlink())
    except OSError:
        return ""


async def test_setup_has_the_jobs_time_and_memory_limits(node):
    with pytest.raises(SetupFailed, match=r"its setup was killed after 0\.5 s, the time limit of the job: sleep 1000"):
        await node.run(setup="sleep 1000", timeout_seconds=0.5)
    line = f"{sys.executable} -c 'import signal; held = b\"x\" * 300_000_000; signal.pause()'"
    with pytest.raises(SetupFailed, match=r"its setup was killed for using more than 1\d\d MB"):
        await node.run(setup=line, requires={"memory_mb": 100})


async def test_log_is_capped(node):
    node.restart(log_cap_mb=1)
    await node.work.make(job := node.job(setup="yes | head -c 30000000; echo end"))
    for log in (job.folder / "stderr", *node.folder.glob("setup/*/log")):
        assert log.stat().st_blocks * 512 <= 2 << 20 and log.read_bytes().endswith(b"end\n")


async def test_remains_of_builds_are_deleted(node):
    for path in ("interrupted/___/work", "recent/work", "old/work", "caches/uv"):
        (node.folder / "setup" / path).mkdir(parents=True)
    for name in ("old", "caches"):
        os.utime(node.folder / "setup" / name, (0, 0))
    node.work.tidy()
    assert {path.name for path in node.folder.glob("setup/*")} == {"interrupted", "recent", "caches"}
    assert {path.parent.name for path in node.folder.glob("setup/*/*")} == {"recent", "caches"}
