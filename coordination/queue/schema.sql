-- The queue's tables. Only coordination/queue/state_machine.py writes them, one journal entry at a time.
-- Times are unix milliseconds; `seq` is the order of submission and is never reused.
-- A change here is a new version (`state_machine.SCHEMA_VERSION`) and a step in coordination/migrations/queue_file.sql.
-- New columns go to the end. A new table needs no new version: it goes into the section `also` of that file.

CREATE TABLE meta (key TEXT PRIMARY KEY, value) WITHOUT ROWID;

-- Equal requirements share one shape, so that the cost of placement depends on shapes and not on jobs.
-- A shape is deleted with its last job.
CREATE TABLE shapes (shape INTEGER PRIMARY KEY, requires TEXT NOT NULL UNIQUE, jobs INTEGER NOT NULL);

CREATE TABLE jobs (
    seq          INTEGER PRIMARY KEY,
    id           TEXT NOT NULL UNIQUE,
    kind         TEXT NOT NULL,
    grp          TEXT NOT NULL,
    state        TEXT NOT NULL,
    priority     INTEGER NOT NULL,
    shape        INTEGER NOT NULL,
    attempt      INTEGER NOT NULL DEFAULT 0,   -- number of the newest attempt: the fence
    token        INTEGER NOT NULL DEFAULT 0,   -- journal index of the claim that started it
    failures     INTEGER NOT NULL DEFAULT 0,   -- failed attempts
    max_attempts INTEGER NOT NULL,
    backoff_ms   INTEGER NOT NULL,
    timeout_ms   INTEGER NOT NULL,             -- running time of one attempt; 0 = none
    blockers     INTEGER NOT NULL DEFAULT 0,   -- unfinished dependencies
    ready_ms     INTEGER NOT NULL DEFAULT 0,   -- not before
    moves        INTEGER NOT NULL DEFAULT 0,   -- transitions so far: numbers the history
    created_ms   INTEGER NOT NULL,
    claimed_ms   INTEGER,
    started_ms   INTEGER,
    finished_ms  INTEGER,
    worker       TEXT,
    gpus         TEXT,                         -- JSON list of the GPU uuids granted to this attempt
    unique_key   TEXT,
    reason       TEXT,
    error        TEXT,
    exit_code    INTEGER,
    spec         BLOB NOT NULL,                -- JSON: command, env, cwd, params, … as resolved at submit
    result       BLOB,                         -- JSON
    no_retry     TEXT NOT NULL DEFAULT '',     -- exit codes that are not retried: '2,64-78'
    asked        TEXT,                         -- the submitted requirements, if `shape` has added hints
    failed_on    TEXT,                         -- JSON list of the last workers that an attempt failed on, oldest first
    checkpoint   BLOB                          -- JSON: the checkpoint for the next attempt
);

-- One partial index per query, so that a row is indexed only for its current state.
CREATE INDEX jobs_ready ON jobs (shape, priority DESC, seq) WHERE state = 'pending';
CREATE INDEX jobs_due ON jobs (ready_ms, seq) WHERE state = 'waiting' AND blockers = 0;
CREATE INDEX jobs_held ON jobs (worker, seq) WHERE state IN ('claimed', 'running');
CREATE INDEX jobs_done ON jobs (state, finished_ms, seq) WHERE state IN ('completed', 'failed', 'cancelled');
CREATE UNIQUE INDEX jobs_unique ON jobs (unique_key)
    WHERE unique_key IS NOT NULL AND state IN ('waiting', 'pending', 'claimed', 'running');
CREATE INDEX jobs_by_state ON jobs (state, seq);
CREATE INDEX jobs_of_loops ON jobs (grp) WHERE grp >= 'loops/' AND grp < 'loops0';

-- Job arrays. Members are jobs, numbered from seq + 1 and created gradually from `template` (coordination/queue/arrays).
CREATE TABLE arrays (
    seq         INTEGER PRIMARY KEY,
    id          TEXT NOT NULL UNIQUE,
    size        INTEGER NOT NULL,
    indexes     TEXT NOT NULL,                 -- '1-1000:10%5'
    kind        TEXT NOT NULL,
    grp         TEXT NOT NULL,
    unique_key  TEXT,
    created_ms  INTEGER NOT NULL,
    template    BLOB NOT NULL,                 -- the job that members are copied from (commands.NewJob)
    state       TEXT NOT NULL DEFAULT '',      -- the final state, or empty
    reason      TEXT,
    finished_ms INTEGER,
    blockers    INTEGER NOT NULL DEFAULT 0,    -- unfinished dependencies
    closed      INTEGER NOT NULL DEFAULT 0,    -- 1: no more members are created; 2: members are being cancelled
    made        INTEGER NOT NULL DEFAULT 0,    -- members created
    parked      INTEGER NOT NULL DEFAULT 0,    -- members that wait for a slot: in deps under -seq
    pruned      INTEGER NOT NULL DEFAULT 0,    -- deleted members, which still count below
    waiting INTEGER NOT NULL DEFAULT 0, pending INTEGER NOT NULL DEFAULT 0, claimed INTEGER NOT NULL DEFAULT 0,
    running INTEGER NOT NULL DEFAULT 0, completed INTEGER NOT NULL DEFAULT 0, failed INTEGER NOT NULL DEFAULT 0,
    cancelled INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX arrays_unfinished ON arrays (seq) WHERE finished_ms IS NULL;
CREATE INDEX arrays_empty ON arrays (finished_ms, seq) WHERE finished_ms IS NOT NULL AND made = pruned;
CREATE INDEX arrays_unique ON arrays (unique_key) WHERE unique_key IS NOT NULL AND finished_ms IS NULL;

-- Recurring jobs (coordination/jobs/schedules). `due_ms` is the next time, 0 = never.
CREATE TABLE schedules (
    name        TEXT PRIMARY KEY,
    body        TEXT NOT NULL,                 -- JSON, as submitted
    origin      TEXT NOT NULL,                 -- 'file' (jobs.yaml) or 'api'
    due_ms      INTEGER NOT NULL,
    changed_ms  INTEGER NOT NULL,
    runs        INTEGER NOT NULL DEFAULT 0,    -- jobs submitted
    skipped     INTEGER NOT NULL DEFAULT 0,    -- due times without a job
    last_due_ms INTEGER,
    last_job    TEXT,
    note        TEXT NOT NULL DEFAULT ''       -- why the last due time had no job
) WITHOUT ROWID;
CREATE INDEX schedules_due ON schedules (due_ms, name) WHERE due_ms > 0;

CREATE TABLE history (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, at_ms INTEGER NOT NULL, state TEXT NOT NULL,
    attempt INTEGER NOT NULL, worker TEXT, reason TEXT,
    PRIMARY KEY (seq, n)
) WITHOUT ROWID;

-- Unresolved dependencies (coordination/queue/dependencies). The spec keeps the submitted list.
CREATE TABLE deps (dep INTEGER NOT NULL, seq INTEGER NOT NULL, PRIMARY KEY (dep, seq)) WITHOUT ROWID;
CREATE INDEX deps_of ON deps (seq);

-- The ids in `depends_on` that many jobs share. In deps such a list has the number (1 << 40) + `list`.
CREATE TABLE lists (list INTEGER PRIMARY KEY, digest TEXT NOT NULL UNIQUE, ids TEXT NOT NULL, jobs INTEGER NOT NULL);

-- The uncreated parts of large batches (coordination/queue/parts), as encoded Submit commands.
CREATE TABLE parts (n INTEGER PRIMARY KEY, body BLOB NOT NULL);

-- Names for trees of files, each with versions (coordination/queue/tables/files). The bytes are on the nodes' disks.
CREATE TABLE files (
    name TEXT NOT NULL, version INTEGER NOT NULL, root TEXT NOT NULL, size INTEGER NOT NULL, files INTEGER NOT NULL,
    kind TEXT NOT NULL, tags TEXT NOT NULL, copies INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    PRIMARY KEY (name, version)
) WITHOUT ROWID;
CREATE INDEX files_by_root ON files (root);

-- The outputs of attempts, with a row for each member of a gang.
CREATE TABLE outputs (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, rank INTEGER NOT NULL, root TEXT NOT NULL, size INTEGER NOT NULL,
    files INTEGER NOT NULL, ok INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    PRIMARY KEY (seq, attempt, rank)
) WITHOUT ROWID;
CREATE INDEX outputs_by_root ON outputs (root);

-- The newest checkpoints of each job, numbered in order of arrival.
CREATE TABLE saved_files (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, attempt INTEGER NOT NULL, name TEXT NOT NULL, root TEXT NOT NULL,
    size INTEGER NOT NULL, files INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    PRIMARY KEY (seq, n)
) WITHOUT ROWID;
CREATE INDEX saved_by_root ON saved_files (root);

-- The kept snapshots of each job, of which the highest `n` ranks first, with a row for each member of a gang. `body` is JSON.
CREATE TABLE snapshots (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, rank INTEGER NOT NULL, attempt INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    resumes INTEGER NOT NULL, body BLOB NOT NULL,
    PRIMARY KEY (seq, n, rank)
) WITHOUT ROWID;

-- Their trees. `is_result`: the final checkpoints of a completed process, which are kept as results.
CREATE TABLE snapshot_trees (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, root TEXT NOT NULL, is_result INTEGER NOT NULL,
    PRIMARY KEY (seq, n, root)
) WITHOUT ROWID;
CREATE INDEX snapshot_trees_by_root ON snapshot_trees (root);

-- The last snapshot of some attempts of each job (coordination/queue/tables/snapshots). `body` is JSON, or NULL if the
-- snapshot was `dropped` for that reason.
CREATE TABLE attempt_snapshots (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, started_ms INTEGER NOT NULL, at_ms INTEGER NOT NULL, body TEXT,
    dropped TEXT,
    PRIMARY KEY (seq, attempt)
) WITHOUT ROWID;
CREATE TABLE attempt_trees (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, root TEXT NOT NULL, size INTEGER NOT NULL,
    PRIMARY KEY (seq, attempt, root)
) WITHOUT ROWID;
CREATE INDEX attempt_trees_by_root ON attempt_trees (root);

-- The logs and curves of attempts (coordination/queue/tables/logs). Many share a tree; `size` is the attempt's own part.
CREATE TABLE stored_logs (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, worker TEXT NOT NULL, rank INTEGER NOT NULL, root TEXT NOT NULL,
    size INTEGER NOT NULL, at_ms INTEGER NOT NULL, final INTEGER NOT NULL,
    PRIMARY KEY (seq, attempt, worker)
) WITHOUT ROWID;
CREATE INDEX stored_logs_by_root ON stored_logs (root);

-- The values of array members for early stopping (coordination/queue/tables/rungs). A row with a `reason` stops its job.
CREATE TABLE rungs (
    seq INTEGER NOT NULL, reports INTEGER NOT NULL, value REAL, reason TEXT,
    PRIMARY KEY (seq, reports)
) WITHOUT ROWID;
CREATE INDEX rungs_by_reports ON rungs (reports, seq, value);

-- The summary of the metrics of each attempt that reported any (coordination/queue/tables/metrics). `body` is JSON.
CREATE TABLE metrics (seq INTEGER NOT NULL, attempt INTEGER NOT NULL, body BLOB NOT NULL, PRIMARY KEY (seq, attempt));

-- Jobs and arrays that are pinned, and when their outputs were fetched. An array's pin covers its members.
CREATE TABLE kept_jobs (
    seq INTEGER PRIMARY KEY, pinned INTEGER NOT NULL DEFAULT 0, fetched_ms INTEGER,
    warned_ms INTEGER                          -- only for release 0.6.0 (coordination/migrations/journal_entries)
);
CREATE INDEX kept_jobs_warned ON kept_jobs (seq) WHERE warned_ms IS NOT NULL;

-- Jobs and arrays whose files were deleted (coordination/queue/tables/deleted_files). `logs`, `inputs`: those were deleted too.
CREATE TABLE deleted_files (
    seq INTEGER PRIMARY KEY, at_ms INTEGER NOT NULL, reason TEXT NOT NULL, logs INTEGER NOT NULL, inputs INTEGER NOT NULL
);

-- The trees that jobs and arrays need, for as long as there is a record of them.
CREATE TABLE needed_files (seq INTEGER NOT NULL, root TEXT NOT NULL, PRIMARY KEY (seq, root)) WITHOUT ROWID;
CREATE INDEX needed_by_root ON needed_files (root);

-- The members of a gang's newest attempt, by rank. A single-node job has its worker in its own row instead.
CREATE TABLE members (
    seq INTEGER NOT NULL, rank INTEGER NOT NULL, attempt INTEGER NOT NULL, worker TEXT NOT NULL, gpus TEXT,
    state TEXT NOT NULL, started_ms INTEGER, result BLOB,
    PRIMARY KEY (seq, rank)
) WITHOUT ROWID;
CREATE INDEX members_of ON members (worker, seq) WHERE state <> 'ended';

-- Cordons and drains, by operators or the leader. An unmarked node has no row.
CREATE TABLE nodes (
    node TEXT PRIMARY KEY, cordoned INTEGER NOT NULL, draining INTEGER NOT NULL, deadline_ms INTEGER NOT NULL,
    since_ms INTEGER NOT NULL, reason TEXT NOT NULL
) WITHOUT ROWID;

-- Idempotency keys and their results, kept for a day.
CREATE TABLE keys (key TEXT PRIMARY KEY, at_ms INTEGER NOT NULL, digest TEXT NOT NULL, answer TEXT NOT NULL) WITHOUT ROWID;
CREATE INDEX keys_age ON keys (at_ms);

-- Counters, updated with each transition so that status queries never count rows.
CREATE TABLE counts (state TEXT NOT NULL, kind TEXT NOT NULL, grp TEXT NOT NULL, n INTEGER NOT NULL,
    PRIMARY KEY (state, kind, grp)) WITHOUT ROWID;
CREATE TABLE shape_counts (shape INTEGER PRIMARY KEY, n INTEGER NOT NULL);
CREATE TABLE minutes (minute INTEGER NOT NULL, kind TEXT NOT NULL, what TEXT NOT NULL, n INTEGER NOT NULL,
    PRIMARY KEY (minute, kind, what)) WITHOUT ROWID;
CREATE TABLE totals (kind TEXT NOT NULL, what TEXT NOT NULL, n INTEGER NOT NULL, PRIMARY KEY (kind, what)) WITHOUT ROWID;
CREATE TABLE workers (worker TEXT PRIMARY KEY, completed INTEGER NOT NULL DEFAULT 0, failed INTEGER NOT NULL DEFAULT 0,
    claimed INTEGER NOT NULL DEFAULT 0, seen_ms INTEGER NOT NULL DEFAULT 0) WITHOUT ROWID;
