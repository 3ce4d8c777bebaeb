"""The dashboard on three real nodes: it shows the other nodes' data, reports their failures, and recovers."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.conftest import Watched, serious, turn_to
from tests.browser.test_dashboard_actions import answer
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

pytestmark = pytest.mark.campaign("variants")

Watch = Callable[..., Watched]
AGED = re.compile(r"The data is [\d.]+ (s|min.*) old")


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    with ClusterProcesses(tmp_path_factory.mktemp("trio"), 3, flags=["--no-populate"]) as cluster:
        cluster.start(voters=3)
        yield cluster


@pytest.fixture
def three(trio: ClusterProcesses) -> ClusterProcesses:
    """Three healthy nodes, whatever the previous test did to them."""
    trio.restore()
    return trio


def banner(page: Page, name: str) -> Locator:
    return page.locator(f"[data-banner={name}]")


def settled(page: Page, here: NodeProcess, three: ClusterProcesses) -> tuple[NodeProcess, NodeProcess]:
    """Waits until the page shows its node as a follower, and returns the leader and the other follower. On a busy
    machine, the leader may have changed while the page loaded."""
    expect(page.locator("#status")).to_have_text("live")
    expect(page.locator("a.tile")).to_have_count(3)
    others = [node for node in three.all if node is not here]

    def shown_leader() -> NodeProcess | None:
        leader = three.leader()
        if leader is here:
            here.request("POST", "/admin/leadership/transfer", {"to": others[0].node_id})
        wanted = f"through {here.node_id} (follower) · leader {leader.node_id}"
        return leader if wanted in (page.locator("#facts").text_content() or "") else None

    leader = wait_until(shown_leader)
    return leader, next(node for node in others if node is not leader)


def test_page_shows_daemons_and_logs_of_other_nodes(watch: Watch, three: ClusterProcesses) -> None:
    leader, (here, _) = three.leader(), three.followers()
    watched = watch(here, "#/automation")
    page = watched.page

    def scheduler(node: NodeProcess) -> str:
        return str(node.request("GET", "/daemons")[1]["scheduler"]["state"])

    row = page.get_by_role("row").filter(has=page.get_by_role("rowheader", name=re.compile("^scheduler")))
    whose = page.get_by_label("Node whose daemons are shown")
    expect(whose).to_have_value(leader.node_id)
    page.get_by_role("button", name="Stop scheduler").click()
    expect(page.get_by_role("dialog")).to_contain_text(f"Stop scheduler on {leader.node_id}?")
    answer(page, "Stop")
    expect(row).to_contain_text("stopped")
    assert (scheduler(leader), scheduler(here)) == ("stopped", "running")
    expect(page.get_by_role("region", name="Daemons").get_by_role("rowheader").first).to_contain_text("scheduler")
    whose.select_option(here.node_id)
    expect(page).to_have_url(re.compile(f"node={here.node_id}$"))
    expect(row).to_contain_text("idle here: runs only on the leader")
    expect(row).to_contain_text("running")
    page.go_back()
    page.get_by_role("button", name="Start scheduler").click()
    answer(page, "Start")
    expect(row).to_contain_text("running")
    assert scheduler(leader) == "running"

    script = "echo I am $RANK of $WORLD_SIZE on $P2P_NODE_ID; [ $RANK = 1 ] && exit 4; exec sleep 600"
    job = here.submit(command=["sh", "-c", script], nodes=2, max_attempts=1, grace_seconds=0, requires={"cpus": 0.1})
    members = {member["rank"]: member["worker"] for member in here.wait_for(job, "failed")["members"]}
    watched.go(f"#/jobs/{job}")
    log, gang = page.get_by_label("stdout", exact=True), page.get_by_role("region", name="Gang", exact=True)
    expect(log).to_have_text(f"I am 0 of 2 on {members[0]}\n")
    page.get_by_label("Rank", exact=True).select_option("1")
    expect(log).to_have_text(f"I am 1 of 2 on {members[1]}\n")
    turn_to(page, "Attempts").get_by_role("button", name="Show the log of rank 0").click()
    expect(page.get_by_label("Rank", exact=True)).to_have_value("0")
    expect(log).to_have_text(f"I am 0 of 2 on {members[0]}\n")
    turn_to(page, "Attempts")
    expect(gang).to_contain_text("failed, or was stopped with the others")
    expect(gang).not_to_contain_text("running")


def test_page_keeps_working_while_nodes_die_one_after_another(watch: Watch, three: ClusterProcesses) -> None:
    here = three.followers()[0]
    job = here.submit(command=["true"], name="known before", requires={"gpus": 60})
    assert here.request("POST", f"/nodes/{here.node_id}/drain", {})[0] == 200
    watched = watch(here)
    page = watched.page
    old, other = settled(page, here, three)
    leaderless, lost = banner(page, "leaderless"), banner(page, "lost")
    mine = page.locator("a.tile", has_text=here.node_id)
    expect(mine).to_contain_text("drained")

    # The leader dies. Freezing a voter prevents an election until the page has shown that there is no leader.
    other.freeze()
    old.kill()
    expect(leaderless).to_contain_text("No leader")
    other.thaw()
    expect(banner(page, "changed")).to_contain_text("is now the leader, in term")
    expect(banner(page, "changed")).to_contain_text(f"replacing {old.node_id}")
    expect(leaderless).to_have_count(0)
    expect(page.locator("a.tile", has_text=old.node_id)).to_contain_text(re.compile("suspect|dead"))
    expect(page.locator(".summary")).to_contain_text(
        f"{old.node_id} is down: losing one more voter would stop the queue."
    )

    # A second node dies, so the page's node loses the majority.
    other.kill()
    expect(leaderless).to_contain_text(f"{here.node_id} is cut off. It reaches 1 of 3 voters")
    expect(leaderless).to_contain_text("no node that it reaches has a leader")
    expect(leaderless).to_contain_text(AGED)
    gone = sorted(node.node_id for node in (old, other))
    expect(leaderless).to_contain_text(f"Start one of {', '.join(gone)} again.")
    assert sorted(leaderless.get_by_role("link").all_text_contents()) == gone, "only those may have a leader"
    expect(page.locator("body.old")).to_have_count(1)
    expect(mine).to_contain_text("drained")
    expect(page.locator(".summary .health")).to_contain_text("no leader is reachable; this data is")
    watched.go(f"#/jobs/{job}")
    expect(page.locator(".note").first).to_contain_text("This is a copy ")
    expect(page.locator("h1")).to_have_text("known before")
    watched.go("#/jobs")
    expect(page.locator("main")).to_contain_text("No leader is responding, so this is a copy ")
    watched.go("#/cluster")

    # One comes back.
    other.start()
    expect(leaderless).to_have_count(0)
    expect(page.locator("body.old")).to_have_count(0)
    expect(page.locator("#facts")).to_contain_text("linearizable, now")
    assert page.evaluate("performance.getEntriesByType('navigation').length") == 1, "it was not loaded again"

    # The page's own node dies. The last data stays, with a link to another node.
    here.kill()
    expect(lost).to_contain_text(f"{here.node_id}, which serves this page, is not responding.")
    expect(lost).to_contain_text(AGED)
    expect(page.locator("body.old")).to_have_count(1)
    expect(page.locator("a.tile")).to_have_count(3)
    link = lost.get_by_role("link", name=other.node_id)
    assert link.get_attribute("href") == f"{other.url}/dashboard#/cluster"
    link.click()
    expect(page.locator("#facts")).to_contain_text(f"through {other.node_id}")


@pytest.mark.campaign("interfaces")  # waits for a freeze and for several timeouts
def test_node_that_was_frozen_detects_that_it_is_cut_off(watch: Watch, three: ClusterProcesses) -> None:
    """Gossip still reports all members as alive: the node distrusts its own probes, and frozen nodes accept
    connections."""
    here = three.followers()[0]
    page = watch(here).page
    old, other = settled(page, here, three)

    here.freeze()
    time.sleep(4)  # as a machine that swaps, or was suspended
    old.freeze()
    other.freeze()
    here.thaw()
    expect(banner(page, "leaderless")).to_contain_text(f"{here.node_id} is cut off. It reaches 1 of 3 voters")
    assert {member["state"] for member in here.status()["peers"].values()} == {"alive"}, (
        "gossip has not detected the failures"
    )
    assert serious(page) == []
