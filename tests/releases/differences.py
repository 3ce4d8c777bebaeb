"""The accepted differences between the earlier releases' tests and this build.

An entry is listed under the newest commit whose tests need it, and also applies to the earlier ones. In the first three
lists, it is a regular expression and a reason. It is searched for in one failure: the test's id, the assertion and its
message, each on a new line. It is an error if it explains no failure of that commit.

A change that breaks a user's program does not belong here (CONTRIBUTING.md, Compatibility).
"""

from __future__ import annotations

ANY_MESSAGE = "an assertion that expects words of one of the release's messages"
ADDED_FIELDS = r"identical items[^\n]*\s+Left contains (?!.*Right contains)"
NOW_VALID = (
    r"changes_nothing\[(job-(command-number|timeout-text|env-number|env-named-like-a-type)|body-bom"
    r"|requires-(capability|label)-number)\]|\nstanding\(desk\) == before.*Omitting 3 .*'no_worker'"
)


def _any_of(*patterns: str) -> str:
    return "|".join(patterns)


WORDING = {
    "ec71545f": {
        r"reads_the_file_again_unless_it_is_invalid\n.*nothing publishes": "A new warning names a missing input.",
        r"path_of_the_guide\nPath\(path\).read_bytes": "The guide for coding agents has a new text.",
    },
    "93d43de6": {
        r"only_what_has_changed\n.*(P2P_CONTINUE=true|too many values)": "A new warning names withheld files.",
    },
    "2fa1dd11": {
        _any_of(
            r"(has no|4|of 3|between) members|next member waits|no member of rank",
            r"\nnot wrong\njob-array-backwards: [^\n]*has no runs[^\n]*\nassert",
        ): '"Member" is now only a role.',
        _any_of(
            r"'attempt 2 follows attempt 1' in",
            r"attempt 1 is unreachable; retrying' is missing",
            r"'does not count, because it saved new work' in",
            r"it fits no other node than ' in",
        ): "A retry is reported in one line, with its cause.",
        r"death_of_the_first_node\n[^\n]*is unavailable; using": "An unavailable node is reported once an hour.",
        r"assert not \['attempt 2 is confined, because[^']*'\]": "This warning is new.",
        r"0 B sent; the cluster had the rest' in": "An upload of nothing is no longer reported.",
    },
    "75a3d704": {
        _any_of(
            r"did you mean 'leader'|p2pctl drain n1 --remove|'p2pctl schedules list'",
            r"p2pctl (uncordon n1|undrain n1|shell \{id\}|secrets set SOON|notify --email|port-forward web)' in",
            r"\noffered\('ret?'\)",
        ): "Hints and completion name a command's group. The old spelling still works.",
        r"\(.no unfinished service 'web'": "The error for a finished service names its job.",
    },
    "cbc1c88c": {
        ANY_MESSAGE: "The next release rewrote all messages in standard English.",
        _any_of(
            r"\nnot wrong\n([^\n]*no such (endpoint|parameter)[^\n]*\n)+assert",
            r"is cut off: \{alone\}|== 'n1 drains: 1 job left",
            r"'looking\|asking\|visiting'|'well: populating'",
        ): "The same, where the assertion does not contain the words.",
        r"one more item: 'p2pctl: \w+ has left 1 file": "A note on standard error names the files to fetch.",
        r"models/best; freed|DUE TO TIME LIMIT": "These messages say more.",
    },
    "0afae84": {
        _any_of(
            r"\('[^']*jobs.yaml, line \d",
            r"\nre.search\(bad.says",
            r"'voters: h1, h2' in",
            r"placement.md\]\nat >= 0.*fitsonnonode",
        ): "These messages were rewritten too. The status and the field of an error are checked separately.",
    },
}

# The old test demands that something does not exist, or is an error.
ADDITIONS = {
    "ec71545f": {
        r"in DaemonType\}\n(?!.*left set).*right set": "Daemons were added.",
        r"default_is_accepted.*item: \('POST', '/(definition|confinement)": "The test has no body for new routes.",
    },
    "75a3d704": {
        r"\nnot wrong\nbody-bom: [^\n]*\nassert": "A body with a byte order mark is now accepted.",
        r"--gpus: cannot be combined with --file": "The combination is now allowed.",
        r"reference_is_valid\n.*assert not \[\('404', [^,]*/pools/": "The test makes its pool from a removed constant.",
        r"\napi.operations - api.asked": "The test demands a call of every route, and routes were added.",
        r"an_old_attempt.*Differing items:\s+\{'timeline'[^\n]*\s+Use -v": "The new field `timeline` grows with time.",
    },
    "cbc1c88c": {
        ADDED_FIELDS: "The response has further fields, and the old ones are equal.",
        r"left set:\s+'number'\s+Use -v|diff: (\S+ \S+) 'number': \d+,([^\n]*) != \1\2": "Jobs also have a number.",
        r"more than 5 ids: '\)\n.*AssertionError: \(0,": "`1` was an ambiguous prefix, and is now a job's number.",
        r"one more item: 'job_notifications'": "This daemon is new.",
        r"a_wheel_has_all.*(hydra_plugins/|left set:\s+')p2p.py": "The wheel also has a plugin for Hydra.",
        r"left_is_kept_apart\n(.*not a final result|not \(tmp_path)": "`fetch` brings a failed job's files, and fails.",
    },
    "0afae84": {
        r"is an array', f'\{array\}.INDEX'.*AssertionError: \(0,": "`logs` now accepts an array.",
        r"another_token_is_given.*copied \S+/token from": "`fleet` fetches a missing token from a host.",
        NOW_VALID: "These requests are now valid, so their jobs wait for a worker.",
        r"assert 'depends_on\[0\]' == 'depends_on'": "A single id is now read as a list.",
        r"\n\[set\(row\) for row in rows\] == \[\{'node', 'alert'": "Alerts also have `rank` and `over`.",
        r"'result.json has NaN[^\n]* == None": "The replacement of NaN is reported as a warning.",
    },
}

# A wrong result was corrected, or two releases contradict each other and the later one stands.
SUPERSEDED = {
    "93d43de6": {
        r"is_not_overwritten\n('kept your report'|[^\n]*== 'mine)": (
            "A file that is untouched since the submission is replaced, and moved aside."
        ),
    },
    "75a3d704": {
        r"test_empty_log_is_not_stored": "Since 2fa1dd11, the empty log of a lost node is returned as empty.",
        r"== env\(None\) == \['1'": "Since 2fa1dd11, a request without a token sees no variable's value.",
        r"role_of_its_user\n.*401 == 'member'": "Since 2fa1dd11, a new user inherits no job of a deleted namesake.",
    },
    "cbc1c88c": {
        r"submits_last_is_sent\n.*too many values": "Since 75a3d704, an executor has workers.",
        r"'box-4'\]\[1:3\] == \['worker'": "Since 75a3d704, the fourth node is a standby.",
        r"its_part_of_a_training\nsaid ==": "Since 75a3d704, a batch script runs on one node only, as in Slurm.",
    },
    "0afae84": {
        r"== \['n1', 'fan', 'critical'\]": "Since cbc1c88c, `alerts` prints paragraphs instead of a table.",
        r"a_retry_is_one\n[^\n]*(== 2|retry: memory_limit)": "Since cbc1c88c, a job over its limit is not retried.",
        r"prints_one_picture\nwords in done.out\n[^ ]* '.{2}x1b": "Since cbc1c88c, `top` cuts a command sooner.",
        r"traces_without_the_package.*timed out": "Since cbc1c88c, an OTEL variable without the package only warns.",
    },
}

# Replacements in the source of a test or page that would otherwise wait forever, or stop before its other checks.
EDITS = {
    "ec71545f": {
        # Only the leader knows the new field `diagnosis`, like the message `why_pending` whose code it gives.
        '{"as_of", "why_pending", ': '{"as_of", "why_pending", "diagnosis", ',
        # An internal class, which one test runs in its own process, has a new name.
        "tracing import Tracer": "tracing import TraceExporter as Tracer",
        # The test calls every route in the schema, and this new one needs a name that exists.
        'ABSENT = {"getFiles", ': 'ABSENT = {"getFiles", "downloadFiles", ',
        # Holes do not count towards the size of an upload.
        "file.truncate((1 << 30) + 1)": "__import__('os').posix_fallocate(file.fileno(), 0, (1 << 30) + 1)",
    },
    "2fa1dd11": {
        # A voter that is new, or has stalled, adds a warning until it has caught up.
        'lines = p2pctl("status", via=three["n4"]).out.splitlines()\n    assert len(lines) == 7': (
            'lines = wait_until(lambda: len(got := p2pctl("status", via=three["n4"]).out.splitlines()) == 7 and got)'
        ),
    },
    "75a3d704": {
        # Since 2fa1dd11, a GPU on which a foreign process computes is not given out whole.
        '{"gpus": 1, "gpu_memory_mb": 70_000,': '{"gpus": 1, "gpu_share": 0.9, "gpu_memory_mb": 70_000,',
        '    gpu_node.change(lambda body: body["devices"][0].update(xids=[79]))': (
            "    gpu_node.hold(1)\n    gpu_node.change(lambda body: body['devices'][0].update(xids=[79]))"
        ),
        # Internal names that have moved.
        '"p2p.portable"': '"p2p.system.portable"',
        "package.sources(ROOT)": "__import__('p2p.deploy.wheels').deploy.wheels.sources(ROOT)",
    },
    "cbc1c88c": {
        # Since 2fa1dd11, a new fleet uses TLS unless its inventory says otherwise.
        '"ssh_config": os.devnull,': '"ssh_config": os.devnull, "tls": False,',
        # Since 75a3d704, a shutdown waits for the calls that are running.
        "    pool.shutdown(cancel_futures=True)\n    assert waits.cancelled()\n": "    waits.cancel()\n",
        # The data directory has more entries, among them jobs_file.json.
        '("./jobs", "./runner")': '("./jobs/", "./runner/")',
        # Wording.
        "refuses this node's token": "rejects this node's token",
        "pauses: nothing is asked": "pause or resume refreshing",
        '"1 node is cordoned or draining" in': '"is cordoned" in',
        "NO ANSWER": "NO RESPONSE",
        "what follows is what it last told": "showing the last data received",
        "nobody can be elected any more": "no leader can be elected",
        "the certificate has been read again": "reloaded the certificate",
    },
    "0afae84": {
        # Since 75a3d704, a removed host stays out until an admin readmits it.
        'json("up")["nodes"])  # which waits for three': 'json("up", "--readmit", "h3")["nodes"])  # three',
        # The fields that only the leader knows, and that a comparison of replicas ignores.
        '"why_pending", "progress", "last_sign': '"why_pending", "progress", "how_far", "at_risk", "last_sign',
        # The setting that restores this release's rule for occupied GPUs.
        'QUICK = {"gpu_sample_seconds"': 'QUICK = {"avoid_occupied_gpus": False, "gpu_sample_seconds"',
        # The alert and the signal come in either order.
        'assert "ALERT_RAISED alert=gpu_leftovers" in log(node)': (
            'wait_until(lambda: "ALERT_RAISED alert=gpu_leftovers" in log(node))'
        ),
        # Since cbc1c88c, a node that starts on a full disk waits for space.
        "assert exit_code_without_space(node) in (1, 70)": "",
        # The README's `scripts/test` runs one small file, which must not import internal names.
        "tests/unit/p2p/test_quorum.py ": "tests/unit/examples/test_store.py ",
        # The page's listing ends before the databases.
        "backup.tar.gz | sort | head -20": "backup.tar.gz | sort",
        # Since cbc1c88c, Xid 94 is not fatal, because it affects only one process.
        "xids=[94]": "xids=[109]",
        "Xid 94: a contained memory error; it needs a reset": "Xid 109: a context switch timed out",
        # A removed host is listed as draining too.
        'any(n["draining"] for n in ask(fleet, "h1", "GET", "/nodes")[1]["nodes"].values())': (
            'ask(fleet, "h1", "GET", "/nodes")[1]["nodes"]["h1"]["draining"]'
        ),
        # Debian 12's Python lacks this argument.
        ', filter="data")': ")",
        # The program that `fleet` runs on a host has no file name.
        '"onhost.py" in line': '"onhost" in line',
        # Wording.
        "127.0.0.1 broke off the handshake: most likely it does not trust this node's": "this node's",
        "nobody leads: nothing is accepted": "no leader: requests are rejected",
        '"3/12"': '"step 3 of 12"',
        "needs 3 nodes at once": "needs 3 nodes simultaneously",
        "waits for room": "waits for resources",
        "fits on none of 1 node": "fits on no node",
    },
}
