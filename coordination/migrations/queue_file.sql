-- Migrations between versions of coordination/queue/schema.sql. `-- to: N` starts the step to version N.
-- A step gives new columns their defaults. It is applied once, in one transaction, when the file is opened.

-- to: 2
ALTER TABLE jobs ADD COLUMN no_retry TEXT NOT NULL DEFAULT '';
ALTER TABLE jobs ADD COLUMN asked TEXT;
ALTER TABLE jobs ADD COLUMN failed_on TEXT;
ALTER TABLE jobs ADD COLUMN checkpoint BLOB;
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

-- also:
-- Tables and indexes that were added without a new version, because a voter rejects a later schema.
-- Run at every opening.
CREATE INDEX IF NOT EXISTS jobs_of_loops ON jobs (grp) WHERE grp >= 'loops/' AND grp < 'loops0';
CREATE INDEX IF NOT EXISTS jobs_cached ON jobs (unique_key) WHERE unique_key >= 'cache:' AND unique_key < 'cache;';
CREATE INDEX IF NOT EXISTS arrays_cached ON arrays (unique_key) WHERE unique_key >= 'cache:' AND unique_key < 'cache;';
CREATE INDEX IF NOT EXISTS jobs_of_services ON jobs (unique_key) WHERE unique_key >= 'service:' AND unique_key < 'service;';
CREATE INDEX IF NOT EXISTS jobs_warned ON jobs (seq) WHERE state = 'completed' AND error IS NOT NULL;
-- These omit the members of arrays. Queries must repeat their expressions, which coordination/reads/owners has.
-- A spec that SQLite cannot parse must not stop the state machine.
CREATE INDEX IF NOT EXISTS singles_done ON jobs (state, finished_ms, seq)
    WHERE finished_ms IS NOT NULL AND instr(id, '.') = 0;
CREATE INDEX IF NOT EXISTS singles_done_of_user ON jobs (
    iif(json_error_position(CAST(spec AS TEXT)), NULL, CAST(spec AS TEXT) ->> '$.user'), state, finished_ms, seq
) WHERE finished_ms IS NOT NULL AND instr(id, '.') = 0;
CREATE INDEX IF NOT EXISTS singles_by_name ON jobs (
    iif(json_error_position(CAST(spec AS TEXT)), NULL, CAST(spec AS TEXT) ->> '$.name'), seq
) WHERE instr(id, '.') = 0 AND instr(spec, '"name"');
CREATE INDEX IF NOT EXISTS singles_by_component ON jobs (
    iif(json_error_position(CAST(spec AS TEXT)), NULL, CAST(spec AS TEXT) ->> '$.component.name'), seq
) WHERE instr(id, '.') = 0 AND instr(spec, '"component"');
CREATE TABLE IF NOT EXISTS lists (list INTEGER PRIMARY KEY, digest TEXT NOT NULL UNIQUE, ids TEXT NOT NULL, jobs INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS parts (n INTEGER PRIMARY KEY, body BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS files (
    name TEXT NOT NULL, version INTEGER NOT NULL, root TEXT NOT NULL, size INTEGER NOT NULL, files INTEGER NOT NULL,
    kind TEXT NOT NULL, tags TEXT NOT NULL, copies INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    PRIMARY KEY (name, version)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS files_by_root ON files (root);
-- For `newest_with_tag` in coordination/queue/versions/choosing, whose queries must repeat these expressions.
CREATE INDEX IF NOT EXISTS files_by_first_tag ON files (name, substr(tags, 1, instr(tags || ' ', ' ') - 1), version);
CREATE INDEX IF NOT EXISTS files_by_later_tags ON files (name, substr(tags, instr(tags, ' ') + 1), version)
    WHERE tags GLOB '* *';
CREATE INDEX IF NOT EXISTS files_with_many_tags ON files (name, version, tags) WHERE tags GLOB '* * *';
-- For `model_names` in coordination/reads/files/names.
CREATE INDEX IF NOT EXISTS files_of_models ON files (name) WHERE kind = 'model' OR instr(' ' || tags || ' ', ' promoted ');
CREATE TABLE IF NOT EXISTS outputs (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, rank INTEGER NOT NULL, root TEXT NOT NULL, size INTEGER NOT NULL,
    files INTEGER NOT NULL, ok INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    PRIMARY KEY (seq, attempt, rank)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS outputs_by_root ON outputs (root);
CREATE TABLE IF NOT EXISTS saved_files (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, attempt INTEGER NOT NULL, name TEXT NOT NULL, root TEXT NOT NULL,
    size INTEGER NOT NULL, files INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    PRIMARY KEY (seq, n)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS saved_by_root ON saved_files (root);
CREATE TABLE IF NOT EXISTS needed_files (seq INTEGER NOT NULL, root TEXT NOT NULL, PRIMARY KEY (seq, root)) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS needed_by_root ON needed_files (root);
CREATE TABLE IF NOT EXISTS snapshots (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, rank INTEGER NOT NULL, attempt INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    resumes INTEGER NOT NULL, body BLOB NOT NULL,
    PRIMARY KEY (seq, n, rank)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS snapshot_trees (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, root TEXT NOT NULL, is_result INTEGER NOT NULL,
    PRIMARY KEY (seq, n, root)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS snapshot_trees_by_root ON snapshot_trees (root);
CREATE TABLE IF NOT EXISTS attempt_snapshots (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, started_ms INTEGER NOT NULL, at_ms INTEGER NOT NULL, body TEXT,
    dropped TEXT,
    PRIMARY KEY (seq, attempt)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS attempt_trees (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, root TEXT NOT NULL, size INTEGER NOT NULL,
    PRIMARY KEY (seq, attempt, root)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS attempt_trees_by_root ON attempt_trees (root);
CREATE TABLE IF NOT EXISTS stored_logs (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, worker TEXT NOT NULL, rank INTEGER NOT NULL, root TEXT NOT NULL,
    size INTEGER NOT NULL, at_ms INTEGER NOT NULL, final INTEGER NOT NULL,
    PRIMARY KEY (seq, attempt, worker)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS stored_logs_by_root ON stored_logs (root);
CREATE TABLE IF NOT EXISTS rungs (
    seq INTEGER NOT NULL, reports INTEGER NOT NULL, value REAL, reason TEXT,
    PRIMARY KEY (seq, reports)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS rungs_by_reports ON rungs (reports, seq, value);
CREATE TABLE IF NOT EXISTS metrics (seq INTEGER NOT NULL, attempt INTEGER NOT NULL, body BLOB NOT NULL, PRIMARY KEY (seq, attempt));
CREATE TABLE IF NOT EXISTS kept_jobs (
    seq INTEGER PRIMARY KEY, pinned INTEGER NOT NULL DEFAULT 0, fetched_ms INTEGER,
    warned_ms INTEGER
);
CREATE INDEX IF NOT EXISTS kept_jobs_warned ON kept_jobs (seq) WHERE warned_ms IS NOT NULL;
CREATE TABLE IF NOT EXISTS deleted_files (
    seq INTEGER PRIMARY KEY, at_ms INTEGER NOT NULL, reason TEXT NOT NULL, logs INTEGER NOT NULL, inputs INTEGER NOT NULL
);
-- Whether attempts resumed from their restored files (coordination/queue/tables/resume_checks).
CREATE TABLE IF NOT EXISTS resume_checks (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, has_read INTEGER NOT NULL, saved TEXT NOT NULL, steps TEXT NOT NULL,
    restored_from INTEGER NOT NULL, checkpoint TEXT NOT NULL, got_arguments INTEGER,
    PRIMARY KEY (seq, attempt)
) WITHOUT ROWID;
-- For timelines (coordination/queue/tables/attempt_notes). `long_history` has rows that `history` may drop.
CREATE TABLE IF NOT EXISTS attempt_notes (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, facts TEXT NOT NULL, PRIMARY KEY (seq, attempt)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS long_history (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, at_ms INTEGER NOT NULL, state TEXT NOT NULL,
    attempt INTEGER NOT NULL, worker TEXT, reason TEXT,
    PRIMARY KEY (seq, n)
) WITHOUT ROWID;
-- The codes and fields of the warnings in a job's error (coordination/queue/tables/warnings).
CREATE TABLE IF NOT EXISTS warnings (seq INTEGER PRIMARY KEY, checksum INTEGER NOT NULL, body TEXT NOT NULL);
-- The images that the tags of jobs and arrays were resolved to (coordination/queue/tables/image_pins).
CREATE TABLE IF NOT EXISTS image_pins (
    seq INTEGER PRIMARY KEY, batch TEXT NOT NULL, image TEXT NOT NULL, earlier TEXT NOT NULL, is_replaced INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS image_pins_of_batch ON image_pins (batch, is_replaced, seq) WHERE batch <> '';
-- The content that the URL inputs of jobs and arrays had (coordination/queue/tables/url_pins).
CREATE TABLE IF NOT EXISTS url_pins (
    seq INTEGER NOT NULL, url TEXT NOT NULL, root TEXT NOT NULL, mark TEXT NOT NULL, is_trusted INTEGER NOT NULL,
    PRIMARY KEY (seq, url)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS url_pins_by_root ON url_pins (root);
CREATE TABLE IF NOT EXISTS access (
    kind TEXT NOT NULL, name TEXT NOT NULL, body TEXT NOT NULL, PRIMARY KEY (kind, name)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS file_users (name TEXT PRIMARY KEY, user TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS audit (
    seq INTEGER PRIMARY KEY, is_submit INTEGER NOT NULL, n INTEGER NOT NULL, id TEXT NOT NULL UNIQUE,
    at_ms INTEGER NOT NULL, user TEXT, via TEXT NOT NULL, address TEXT NOT NULL, node TEXT NOT NULL,
    action TEXT NOT NULL, target TEXT NOT NULL, status INTEGER NOT NULL
);
CREATE INDEX IF NOT EXISTS audit_by_age ON audit (is_submit, n);
-- Jobs and arrays that have `notify`, and their notifications (coordination/queue/tables/notifications).
CREATE TABLE IF NOT EXISTS watched (
    seq INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, began INTEGER NOT NULL DEFAULT 0, facts TEXT NOT NULL
);
CREATE TABLE IF NOT EXISTS notifications (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, user TEXT NOT NULL, at_ms INTEGER NOT NULL, state TEXT NOT NULL,
    facts TEXT NOT NULL, deliveries TEXT NOT NULL,
    PRIMARY KEY (seq, n)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS notifications_pending ON notifications (at_ms, seq, n) WHERE state = 'pending';
CREATE INDEX IF NOT EXISTS notifications_of_user ON notifications (user, at_ms, seq, n);
CREATE TRIGGER IF NOT EXISTS notifications_follow_their_job AFTER DELETE ON watched BEGIN
    DELETE FROM notifications WHERE seq = old.seq AND state <> 'pending';
END;
-- The versions that were dropped by hand (coordination/queue/tables/files). `n` is the order of the drops.
-- `content` is the root that a version had. Unlike a column `root`, it keeps no tree on the nodes.
CREATE TABLE IF NOT EXISTS dropped_versions (
    n INTEGER PRIMARY KEY, name TEXT NOT NULL, version INTEGER NOT NULL, content TEXT NOT NULL, UNIQUE (name, version)
);
CREATE INDEX IF NOT EXISTS dropped_versions_by_content ON dropped_versions (content, name, version);
-- The tables of coordination/queue/versions. `made_from` is JSON, and `series` is empty for a user's job.
CREATE TABLE IF NOT EXISTS lineage (
    name TEXT NOT NULL, version INTEGER NOT NULL, job TEXT NOT NULL, series TEXT NOT NULL, made_from TEXT NOT NULL,
    PRIMARY KEY (name, version)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS lineage_of_series ON lineage (series, name, version);
CREATE INDEX IF NOT EXISTS lineage_of_job ON lineage (job);
CREATE TABLE IF NOT EXISTS tracked_jobs (
    seq INTEGER PRIMARY KEY, series TEXT NOT NULL, outcome TEXT NOT NULL,
    place INTEGER NOT NULL                     -- rises with each job of its series and outcome; clocks may go back
);
CREATE INDEX IF NOT EXISTS tracked_jobs_by_outcome ON tracked_jobs (outcome, series, place);
CREATE TABLE IF NOT EXISTS readings (
    seq INTEGER NOT NULL, name TEXT NOT NULL, first INTEGER NOT NULL, last INTEGER NOT NULL, held_root TEXT NOT NULL,
    PRIMARY KEY (seq, name, first, last)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS readings_of_name ON readings (name, first, last);
-- `populated_ms` is when the populator last submitted a job. `stale_starts` counts its jobs in a row.
-- The columns about failures are those of 0.6.0 (coordination/migrations/failure_counts).
CREATE TABLE IF NOT EXISTS series (
    key TEXT PRIMARY KEY, kind TEXT NOT NULL, axes TEXT NOT NULL, populated_ms INTEGER,
    failures INTEGER NOT NULL DEFAULT 0, failed_ms INTEGER NOT NULL DEFAULT 0, failed_job TEXT NOT NULL DEFAULT '',
    stale_starts INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS series_of_kind ON series (kind, populated_ms);
CREATE TABLE IF NOT EXISTS used_versions (
    kind TEXT NOT NULL, name TEXT NOT NULL, series TEXT NOT NULL, axes TEXT NOT NULL, params TEXT NOT NULL,
    version INTEGER NOT NULL,
    PRIMARY KEY (kind, name, series)
) WITHOUT ROWID;
-- The modification times of files (coordination/queue/tables/file_times). `root` is NULL unless they are in a tree.
CREATE TABLE IF NOT EXISTS output_times (
    seq INTEGER NOT NULL, attempt INTEGER NOT NULL, rank INTEGER NOT NULL, times TEXT NOT NULL, root TEXT,
    PRIMARY KEY (seq, attempt, rank)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS output_times_by_root ON output_times (root) WHERE root IS NOT NULL;
CREATE TRIGGER IF NOT EXISTS times_follow_their_outputs AFTER DELETE ON outputs BEGIN
    DELETE FROM output_times WHERE seq = old.seq AND attempt = old.attempt AND rank = old.rank;
END;
CREATE TABLE IF NOT EXISTS version_times (
    name TEXT NOT NULL, version INTEGER NOT NULL, times TEXT NOT NULL, root TEXT, PRIMARY KEY (name, version)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS version_times_by_root ON version_times (root) WHERE root IS NOT NULL;
-- Of a version that a job has made. `ancestors` is JSON (coordination/queue/versions/descent), `same_as` is the first of
-- the consecutive versions with this content, and `definition` was in force when the job got its files.
CREATE TABLE IF NOT EXISTS version_facts (
    name TEXT NOT NULL, version INTEGER NOT NULL, ancestors TEXT NOT NULL, same_as INTEGER NOT NULL, definition INTEGER,
    PRIMARY KEY (name, version)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS versions_of_definition ON version_facts (name, definition, version);
-- The tags that users have given. An empty one is a pin.
CREATE TABLE IF NOT EXISTS version_holds (
    name TEXT NOT NULL, version INTEGER NOT NULL, tag TEXT NOT NULL, PRIMARY KEY (name, version, tag)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS version_holds_by_tag ON version_holds (name, tag, version);
-- Of a job or an array (coordination/queue/tables/job_notes). `body` is JSON.
CREATE TABLE IF NOT EXISTS job_notes (seq INTEGER PRIMARY KEY, body TEXT NOT NULL);
-- Of a job or an array. `inputs` lists the versions that were fixed before its start, and `published` is JSON.
CREATE TABLE IF NOT EXISTS job_descent (
    seq INTEGER PRIMARY KEY, ancestors TEXT NOT NULL, known_cuts INTEGER NOT NULL, inputs TEXT NOT NULL,
    published TEXT NOT NULL DEFAULT '{}'
);
-- The versions after `last` and up to `highest` that a roll-back or a drop has taken (coordination/queue/versions/descent).
-- For undoing a roll-back, its first cut has the rows of `used_versions` after it, and the ranges that it has `reopened`.
CREATE TABLE IF NOT EXISTS cuts (
    n INTEGER PRIMARY KEY, name TEXT NOT NULL, last INTEGER NOT NULL, highest INTEGER NOT NULL,
    positions TEXT NOT NULL DEFAULT '{}', reopened TEXT NOT NULL DEFAULT '[]'
);
-- The columns of `files`, and the `series` that the version had in `lineage`.
CREATE TABLE IF NOT EXISTS withdrawn_versions (
    name TEXT NOT NULL, version INTEGER NOT NULL, root TEXT NOT NULL, size INTEGER NOT NULL, files INTEGER NOT NULL,
    kind TEXT NOT NULL, tags TEXT NOT NULL, copies INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    series TEXT NOT NULL, cut INTEGER NOT NULL, withdrawn_ms INTEGER NOT NULL,
    PRIMARY KEY (name, version)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS withdrawn_by_root ON withdrawn_versions (root);
CREATE INDEX IF NOT EXISTS withdrawn_by_age ON withdrawn_versions (withdrawn_ms);
-- The rows about a version stay while it moves between those two tables. 0.6.0 creates the first two triggers.
DROP TRIGGER IF EXISTS lineage_follows_its_version;
DROP TRIGGER IF EXISTS times_follow_their_version;
CREATE TRIGGER IF NOT EXISTS rows_follow_their_version AFTER DELETE ON files
WHEN NOT EXISTS (SELECT 1 FROM withdrawn_versions WHERE name = old.name AND version = old.version) BEGIN
    DELETE FROM lineage WHERE name = old.name AND version = old.version;
    DELETE FROM version_times WHERE name = old.name AND version = old.version;
    DELETE FROM version_facts WHERE name = old.name AND version = old.version;
    DELETE FROM version_holds WHERE name = old.name AND version = old.version;
END;
CREATE TRIGGER IF NOT EXISTS rows_follow_their_withdrawn_version AFTER DELETE ON withdrawn_versions
WHEN NOT EXISTS (SELECT 1 FROM files WHERE name = old.name AND version = old.version) BEGIN
    DELETE FROM lineage WHERE name = old.name AND version = old.version;
    DELETE FROM version_times WHERE name = old.name AND version = old.version;
    DELETE FROM version_facts WHERE name = old.name AND version = old.version;
    DELETE FROM version_holds WHERE name = old.name AND version = old.version;
END;
-- One row (coordination/queue/versions/keeping).
CREATE TABLE IF NOT EXISTS keep_rules (
    n INTEGER PRIMARY KEY, in_force INTEGER NOT NULL, former_names TEXT NOT NULL, body TEXT NOT NULL
);
-- The `keep` with which a name was last uploaded, or with which its loop stores it.
CREATE TABLE IF NOT EXISTS name_keeps (name TEXT PRIMARY KEY, keep INTEGER NOT NULL, is_upload INTEGER NOT NULL) WITHOUT ROWID;
-- The newest version of each name that a `keep` has deleted, and what recurring jobs have missed
-- (coordination/queue/versions/keeping).
CREATE TABLE IF NOT EXISTS trimmed_names (
    name TEXT PRIMARY KEY, version INTEGER NOT NULL, at_ms INTEGER NOT NULL
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS missed_versions (
    kind TEXT NOT NULL, name TEXT NOT NULL, text TEXT NOT NULL, at_ms INTEGER NOT NULL, PRIMARY KEY (kind, name)
) WITHOUT ROWID;
-- What recurring work has left undone since it last succeeded (coordination/queue/tables/streaks).
CREATE TABLE IF NOT EXISTS streaks (
    type TEXT NOT NULL, name TEXT NOT NULL,
    kind TEXT NOT NULL DEFAULT '', params TEXT NOT NULL DEFAULT '{}',  -- of a series
    digest TEXT NOT NULL DEFAULT '',           -- of the definition of a kind or loop
    defined_seq INTEGER NOT NULL DEFAULT 0,    -- jobs with lower numbers are of earlier definitions
    failures INTEGER NOT NULL DEFAULT 0, skips INTEGER NOT NULL DEFAULT 0,
    usual_skips INTEGER NOT NULL DEFAULT 0,    -- the skips that the last successful run of a schedule caused
    first_ms INTEGER, failed_ms INTEGER, succeeded_ms INTEGER,
    job TEXT NOT NULL DEFAULT '', worker TEXT NOT NULL DEFAULT '', error TEXT NOT NULL DEFAULT '',
    PRIMARY KEY (type, name)
) WITHOUT ROWID;
-- What became of the outputs of recurring jobs (coordination/queue/tables/verdicts). `gate` and `reached` are JSON.
CREATE TABLE IF NOT EXISTS verdicts (
    n INTEGER PRIMARY KEY, kind TEXT NOT NULL, name TEXT NOT NULL, recent TEXT NOT NULL, job TEXT NOT NULL,
    gate TEXT NOT NULL, reached TEXT NOT NULL
);
CREATE UNIQUE INDEX IF NOT EXISTS verdicts_of_kind ON verdicts (kind, name);
-- The newest saves that each service has offered (coordination/queue/versions/making). `version` may be 0.
CREATE TABLE IF NOT EXISTS published_paths (
    seq INTEGER NOT NULL, n INTEGER NOT NULL, path BLOB NOT NULL, root TEXT NOT NULL, attempt INTEGER NOT NULL,
    mtime_us INTEGER NOT NULL, content TEXT NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL,
    PRIMARY KEY (seq, n)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS published_paths_by_path ON published_paths (seq, path);
CREATE INDEX IF NOT EXISTS published_paths_by_content ON published_paths (content, name, version);
-- The unfinished jobs and arrays of each schedule, and its last one if that `has_failed`, because it may be retried.
CREATE TABLE IF NOT EXISTS scheduled_jobs (
    seq INTEGER PRIMARY KEY, schedule TEXT NOT NULL, has_failed INTEGER NOT NULL DEFAULT 0
);
CREATE INDEX IF NOT EXISTS scheduled_jobs_by_schedule ON scheduled_jobs (schedule, has_failed);
-- The fleet's history (coordination/queue/history). `history_start` has one row once it is recorded.
CREATE TABLE IF NOT EXISTS history_start (
    at_ms INTEGER NOT NULL,
    dropped_until_ms INTEGER NOT NULL DEFAULT 0  -- the end of the newest incident that a limit has dropped
);
CREATE TABLE IF NOT EXISTS history_subjects (
    id INTEGER PRIMARY KEY, type TEXT NOT NULL, name TEXT NOT NULL, variant TEXT NOT NULL, submitter TEXT NOT NULL,
    is_recurring INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE IF NOT EXISTS history_steps (
    subject INTEGER NOT NULL, tier INTEGER NOT NULL, at_ms INTEGER NOT NULL,
    body BLOB NOT NULL,                        -- msgpack, see `totals.Totals`
    PRIMARY KEY (subject, tier, at_ms)
) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS history_moments (
    n INTEGER PRIMARY KEY, subject INTEGER NOT NULL, type TEXT NOT NULL, at_ms INTEGER NOT NULL,
    fields TEXT NOT NULL,                      -- JSON
    omitted INTEGER NOT NULL DEFAULT 0         -- deleted moments between the previous one and this one
);
CREATE INDEX IF NOT EXISTS history_moments_of_subject ON history_moments (subject, type);
CREATE TABLE IF NOT EXISTS history_incidents (
    n INTEGER PRIMARY KEY, type TEXT NOT NULL, subject TEXT NOT NULL, node TEXT NOT NULL, family TEXT NOT NULL,
    severity TEXT NOT NULL, cause TEXT NOT NULL, started_ms INTEGER NOT NULL, ended_ms INTEGER,
    lasted_ms INTEGER NOT NULL DEFAULT 0, times INTEGER NOT NULL DEFAULT 1
);
CREATE INDEX IF NOT EXISTS history_incidents_of_subject ON history_incidents (type, subject, node);
CREATE INDEX IF NOT EXISTS history_incidents_open ON history_incidents (n) WHERE ended_ms IS NULL;
-- Running attempts that were given up and then resumed. Their time until `counted_ms` is in the history.
CREATE TABLE IF NOT EXISTS history_resumed (seq INTEGER PRIMARY KEY, counted_ms INTEGER NOT NULL);
