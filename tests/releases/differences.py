"""The accepted differences between the earlier releases' tests and this build.

Each entry is a regular expression and a reason. It is searched for in one failure: the test's id, the assertion and its
message, each on a new line. An entry is listed under the newest commit whose tests need it, and also applies to the
earlier ones. It is an error if it explains no failure of that commit.

A change that breaks a user's program does not belong here (CONTRIBUTING.md, Compatibility).
"""

from __future__ import annotations

ANY_MESSAGE = "an assertion that expects words of one of the release's messages"
ADDED_FIELDS = r"identical items[^\n]*\s+Left contains (?!.*Right contains)"
NOW_VALID = (
    r"changes_nothing\[(job-(command-number|timeout-text|env-number|env-named-like-a-type)|body-bom"
    r"|requires-(capability|label)-number)\]|\nstanding\(desk\) == before.*Omitting 3 .*'no_worker'"
)

DIFFERENCES = {
    "93d43de6": {
        r"default_is_accepted.*one more item: \('POST', '/definition": "The test has no body for this new route.",
        r"path_of_the_guide\nPath\(path\).read_bytes": "The guide for coding agents has a new text.",
        r"only_what_has_changed\n.*(P2P_CONTINUE=true|too many values)": "A new warning names withheld files.",
        r"is_not_overwritten\n('kept your report'|[^\n]*== 'mine)": (
            "A corrected result: a file that is untouched since the submission is replaced, and moved aside."
        ),
    },
    "2fa1dd11": {
        r"(has no|4|of 3|between) members|next member waits|no member of rank": '"Member" is now only a role.',
        r"\nnot wrong\njob-array-backwards: [^\n]*has no runs[^\n]*\nassert": '"Member" is now only a role.',
        r"'attempt 2 follows attempt 1' in": "A retry is reported in one line, with its cause.",
        r"attempt 1 is unreachable; retrying' is missing": "A retry is reported in one line, with its cause.",
        r"'does not count, because it saved new work' in": 'It now says "no attempt is used up".',
        r"death_of_the_first_node\n[^\n]*is unavailable; using": "An unavailable node is reported once an hour.",
        r"it fits no other node than ' in": 'It now says "it would fail again".',
        r"assert not \['attempt 2 is confined, because[^']*'\]": "This warning is new.",
        r"0 B sent; the cluster had the rest' in": "An upload of nothing is no longer reported.",
    },
    "75a3d704": {
        r"did you mean 'leader'|p2pctl drain n1 --remove|'p2pctl schedules list'": "Hints name a command's group.",
        r"\noffered\('ret?'\)": "Completion offers a command in its group. The old spelling still works.",
        r"\nnot wrong\nbody-bom: [^\n]*\nassert": "A body with a byte order mark is now accepted.",
        r"--gpus: cannot be combined with --file": "The combination is now allowed.",
        r"reference_is_valid\n.*assert not \[\('404', [^,]*/pools/": "The test makes its pool from a removed constant.",
        r"\napi.operations - api.asked": "The test demands a call of every route, and routes were added.",
        r"an_old_attempt.*Differing items:\s+\{'timeline'[^\n]*\s+Use -v": "The new field `timeline` grows with time.",
    },
    "cbc1c88c": {
        ANY_MESSAGE: "The next release rewrote all messages in standard English.",
        ADDED_FIELDS: "The response has further fields, and the old ones are equal.",
        r"left set:\s+'number'\s+Use -v|diff: (\S+ \S+) 'number': \d+,([^\n]*) != \1\2": "Jobs also have a number.",
        r"more than 5 ids: '\)\n.*AssertionError: \(0,": "`1` was an ambiguous prefix, and is now a job's number.",
        r"\nnot wrong\n([^\n]*no such (endpoint|parameter)[^\n]*\n)+assert": "These errors were rewritten too.",
        r"is cut off: \{alone\}|== 'n1 drains: 1 job left": "These messages were rewritten too.",
        r"one more item: 'job_notifications'": "This daemon is new.",
        r"one more item: 'p2pctl: \w+ has left 1 file": "A note on standard error names the files to fetch.",
        r"pool.shutdown\(cancel_futures=True\).*the test hangs|submits_last_is_sent\n.*too many values": (
            "Since 75a3d704, an executor has workers and spares running calls. The later release stands."
        ),
    },
    "0afae84": {
        r"\('[^']*jobs.yaml, line \d": "A place in a file is written as FILE:LINE.",
        r"is an array', f'\{array\}.INDEX'.*AssertionError: \(0,": "`logs` now accepts an array.",
        r"\nre.search\(bad.says": "The details of errors were rewritten. Status and field are checked separately.",
        NOW_VALID: "These requests are now valid, so their jobs wait for a worker.",
        r"assert 'depends_on\[0\]' == 'depends_on'": "A single id is now read as a list.",
        r"\n\[set\(row\) for row in rows\] == \[\{'node', 'alert'": "Alerts also have `rank` and `over`.",
        r"wait_until\(lambda: 'waits for room' in": "This message was rewritten too.",
        r"placement.md\]\nat >= 0.*fitsonnonode": "This message was rewritten too, and the search stops at it.",
        # Later releases contradict these results, and the later release stands.
        r"== \['n1', 'fan', 'critical'\]": "Since cbc1c88c, `alerts` prints paragraphs instead of a table.",
        r"a_retry_is_one\n[^\n]*(== 2|retry: memory_limit)": "Since cbc1c88c, a job over its limit is not retried.",
        r"'result.json has NaN[^\n]* == None": "The replacement of NaN is reported as a warning.",
    },
}
