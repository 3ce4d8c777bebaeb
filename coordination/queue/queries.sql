-- The queue's named statements. Each starts with a line `-- name: X | description`.

-- name: insert_job | a new job
INSERT INTO jobs (seq, id, kind, grp, state, shape, priority, max_attempts, backoff_ms, timeout_ms, blockers, ready_ms,
                  moves, created_ms, finished_ms, unique_key, reason, spec, no_retry)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, 1, ?, ?, ?, ?, ?, ?)

-- name: insert_alike | a new pending job: the shared columns, then its own
INSERT INTO jobs (kind, grp, shape, priority, max_attempts, backoff_ms, timeout_ms, no_retry, created_ms, state, moves, seq, id, spec)
SELECT ?, ?, ?, ?, ?, ?, ?, ?, ?, 'pending', 1, own.* FROM (VALUES (?, ?, ?)) own

-- name: insert_first_history | the first transition of the new jobs between two numbers
INSERT INTO history (seq, n, at_ms, state, attempt, worker, reason)
SELECT seq, moves, created_ms, state, attempt, worker, reason FROM jobs WHERE seq BETWEEN ? AND ?

-- name: insert_history | one transition
INSERT INTO history (seq, n, at_ms, state, attempt, worker, reason) VALUES (?, ?, ?, ?, ?, ?, ?)

-- name: trim_history | delete a transition from the middle of a long history
DELETE FROM history WHERE seq = ? AND n = ?

-- name: keep_place | store the applied index, its term and time, and the newest job number
UPDATE meta SET value = CASE key WHEN 'applied' THEN ?1 WHEN 'term' THEN ?2 WHEN 'now' THEN ?3 ELSE ?4 END
WHERE key IN ('applied', 'term', 'now', 'seq')

-- name: job_row | the columns that transitions need, by id
SELECT seq, id, kind, grp, state, shape, attempt, failures, max_attempts, backoff_ms, moves, worker, ready_ms, blockers,
       started_ms
FROM jobs WHERE id = ?

-- name: job_row_by_seq | the same, by number
SELECT seq, id, kind, grp, state, shape, attempt, failures, max_attempts, backoff_ms, moves, worker, ready_ms, blockers,
       started_ms
FROM jobs WHERE seq = ?

-- name: unfinished_by_key | the job or the array that holds a unique key now
SELECT id, unique_key FROM jobs WHERE unique_key = ?1 AND state IN ('waiting', 'pending', 'claimed', 'running')
UNION ALL SELECT id, unique_key FROM arrays WHERE unique_key = ?1 AND finished_ms IS NULL

-- name: state_of | of a job or an array
SELECT id, state FROM jobs WHERE id = ?1 UNION ALL SELECT id, state FROM arrays WHERE id = ?1

-- name: put_schedule | add or replace a schedule
INSERT INTO schedules (name, body, origin, due_ms, changed_ms) VALUES (?1, ?2, ?3, ?4, ?5)
ON CONFLICT DO UPDATE SET body = ?2, origin = ?3, due_ms = ?4, changed_ms = ?5, note = ''

-- name: ran_schedule | record a run and the next due time
UPDATE schedules SET due_ms = ?, runs = runs + ?, skipped = skipped + ?, last_due_ms = ?,
                     last_job = coalesce(?, last_job), note = ? WHERE name = ?

-- name: due_schedules | the schedules that are due
SELECT name, due_ms, body FROM schedules INDEXED BY schedules_due WHERE due_ms > 0 AND due_ms <= ? ORDER BY due_ms, name

-- name: schedule_times | when each enabled schedule is due, and whether it has been due before
SELECT name, due_ms, json_extract(body, '$.cron'), coalesce(json_extract(body, '$.timezone'), 'UTC'), last_due_ms IS NOT NULL
FROM schedules INDEXED BY schedules_due WHERE due_ms > 0

-- name: next_schedule | when the next one is due
SELECT min(due_ms) FROM schedules INDEXED BY schedules_due WHERE due_ms > 0

-- name: schedules | all schedules, with the state of each one's last job
SELECT name, body, origin, due_ms, changed_ms, runs, skipped, last_due_ms, last_job, note,
       coalesce((SELECT state FROM jobs WHERE id = last_job),
                (SELECT iif(state = '', 'running', state) FROM arrays WHERE id = last_job))
FROM schedules ORDER BY name

-- name: insert_array | a new array
INSERT INTO arrays (seq, id, size, indexes, kind, grp, unique_key, created_ms, template)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)

-- name: array_row | the state and counters of an array
SELECT seq, id, size, indexes, kind, grp, unique_key, state, reason, finished_ms, blockers, closed, made, parked, pruned,
       waiting, pending, claimed, running, completed, failed, cancelled
FROM arrays WHERE seq = ?

-- name: save_array | update an array's state and counters
UPDATE arrays SET state = ?, reason = ?, finished_ms = ?, blockers = ?, closed = ?, made = ?, parked = ?, pruned = ?,
                  waiting = ?, pending = ?, claimed = ?, running = ?, completed = ?, failed = ?, cancelled = ?
WHERE seq = ?

-- name: members_in | the members of an array in one state
SELECT seq FROM jobs INDEXED BY jobs_by_state WHERE state = ? AND seq > ? AND seq <= ? ORDER BY seq LIMIT ?

-- name: time_of_members | how long the newest completed members of an array took, on average
SELECT avg(took) FROM (SELECT finished_ms - started_ms AS took FROM jobs INDEXED BY jobs_by_state
                       WHERE state = 'completed' AND seq BETWEEN ? AND ? ORDER BY seq DESC LIMIT 30)
-- name: members_with_warnings | the first completed members of an array that have warnings
SELECT seq, id, error FROM jobs INDEXED BY jobs_warned
WHERE state = 'completed' AND seq > ? AND seq < ? AND error IS NOT NULL ORDER BY seq LIMIT ?
-- name: count_members_with_warnings | how many completed members of an array have warnings
SELECT count(*) FROM jobs INDEXED BY jobs_warned WHERE state = 'completed' AND seq > ? AND seq < ? AND error IS NOT NULL
-- name: first_failed_members | the errors of the first failed members of an array
SELECT seq, id, error FROM jobs INDEXED BY jobs_by_state WHERE state = 'failed' AND seq > ? AND seq < ? ORDER BY seq LIMIT 10
-- name: pending_member | the member of an array that is the next to start
SELECT id FROM jobs INDEXED BY jobs_by_state WHERE state = 'pending' AND seq > ? AND seq < ? ORDER BY seq LIMIT 1
-- name: open_arrays | arrays that a clear closes
SELECT seq FROM arrays INDEXED BY arrays_unfinished WHERE finished_ms IS NULL AND seq <= ? ORDER BY seq

-- name: empty_arrays | finished arrays without members that are old enough to delete
SELECT seq FROM arrays INDEXED BY arrays_empty WHERE finished_ms IS NOT NULL AND made = pruned AND finished_ms < ?
AND NOT EXISTS (SELECT 1 FROM kept_jobs p WHERE p.seq = arrays.seq AND p.pinned)
ORDER BY finished_ms, seq LIMIT ?

-- name: claimable | the pending jobs among these numbers (a JSON list), with the values of their next attempts
SELECT j.seq, j.id, kind, grp, shape, attempt + 1, timeout_ms, moves + 1, spec, priority, checkpoint,
       max(?2 - iif(moves = 1, created_ms, coalesce((SELECT at_ms FROM history h WHERE h.seq = j.seq AND h.n = j.moves), ?2)), 0),
       iif(attempt > 0, (SELECT count(*) FROM history h WHERE h.seq = j.seq AND h.reason = 'released: preempted'), 0),
       iif(attempt > 0, EXISTS (SELECT 1 FROM history h WHERE h.seq = j.seq AND h.reason IN ('gpu_uuids', 'retry: gpu_uuids')), 0),
       failures, max_attempts, backoff_ms, ready_ms
FROM json_each(?1) e CROSS JOIN jobs j ON j.seq = e.value WHERE j.state = 'pending'

-- name: reasons | the reasons in a job's history, the oldest first
SELECT reason FROM history WHERE seq = ? AND reason IS NOT NULL ORDER BY n

-- name: claim_jobs | start an attempt of each job
UPDATE jobs SET state = 'claimed', attempt = attempt + 1, token = ?, worker = ?, gpus = ?, claimed_ms = ?,
                started_ms = NULL, finished_ms = NULL, exit_code = NULL, moves = moves + 1, reason = NULL
WHERE seq IN (SELECT value FROM json_each(?))

-- name: complete_jobs | complete jobs, given as a JSON object of number -> [start time, result]
UPDATE jobs SET state = 'completed', finished_ms = ?1, started_ms = coalesce(started_ms, e.value ->> 0),
                result = CAST(e.value ->> 1 AS BLOB), error = NULL, exit_code = ?2, reason = NULL, moves = moves + ?3, checkpoint = NULL
FROM json_each(?4) e WHERE jobs.seq = CAST(e.key AS INTEGER)

-- name: insert_moves | add the last or second-last transition of these jobs to the history
INSERT INTO history SELECT seq, moves - ?, ?, ?, attempt, worker, NULL FROM jobs
WHERE seq IN (SELECT value FROM json_each(?))

-- name: insert_member | one rank of a gang's new attempt
INSERT INTO members VALUES (?, ?, ?, ?, ?, 'claimed', NULL, NULL)

-- name: member_of | a worker's rank and state in a gang's attempt
SELECT rank, state FROM members WHERE seq = ? AND attempt = ? AND worker = ?

-- name: begin_member | a member's process started
UPDATE members SET state = 'running', started_ms = ? WHERE seq = ? AND rank = ? AND state = 'claimed'

-- name: end_member | a member's process succeeded
UPDATE members SET state = 'ended', result = ? WHERE seq = ? AND rank = ?

-- name: members_left | the number of unfinished members of an attempt
SELECT count(*) FROM members WHERE seq = ? AND attempt = ? AND state <> 'ended'

-- name: first_result | the result of rank 0
SELECT result FROM members WHERE seq = ? AND rank = 0

-- name: members | the members of a gang's newest attempt
SELECT rank, attempt, worker, gpus, state, started_ms FROM members WHERE seq = ? ORDER BY rank

-- name: gangs_of | the gangs that a worker takes part in now
SELECT j.id FROM members m INDEXED BY members_of JOIN jobs j ON j.seq = m.seq
WHERE m.worker = ? AND m.state <> 'ended' AND j.attempt = m.attempt AND j.state IN ('claimed', 'running')
ORDER BY m.seq

-- name: mark_node | set a node's mark
INSERT INTO nodes VALUES (?1, ?2, ?3, ?4, ?5, ?6)
ON CONFLICT DO UPDATE SET cordoned = ?2, draining = ?3, deadline_ms = ?4, since_ms = ?5, reason = ?6

-- name: nodes | the marked nodes
SELECT node, cordoned, draining, deadline_ms, since_ms, reason FROM nodes ORDER BY node

-- name: begin_job | a job's process started
UPDATE jobs SET state = 'running', started_ms = ?, moves = moves + 1 WHERE seq = ?

-- name: lost_by | whether an attempt was given up because its worker was silent, and at most its backoff has passed since
SELECT 1 FROM history WHERE seq = ?1 AND attempt = ?2 AND worker = ?3 AND n >= ?4
AND reason IN ('retry: lease_lapsed', 'lease_lapsed', ?5)

-- name: take_back_job | resume an attempt that was given up
UPDATE jobs SET state = ?, started_ms = ?, worker = ?, failures = ?, ready_ms = 0, error = NULL, finished_ms = NULL,
                reason = ?, moves = ? WHERE seq = ?

-- name: end_job | completed, failed or cancelled
UPDATE jobs SET state = ?1, finished_ms = ?2, started_ms = coalesce(started_ms, ?3), result = ?4, error = ?5,
                exit_code = ?6, failures = ?7, reason = ?8, moves = ?9,
                checkpoint = iif(?1 = 'completed', NULL, checkpoint) WHERE seq = ?10

-- name: requeue_job | back to pending or waiting
UPDATE jobs SET state = ?, ready_ms = ?, failures = ?, error = coalesce(?, error), exit_code = ?, reason = ?,
                worker = NULL, gpus = NULL, moves = ? WHERE seq = ?

-- name: restart_job | a manual retry, with a fresh set of attempts
UPDATE jobs SET state = ?, ready_ms = 0, failures = 0, blockers = ?, error = NULL, exit_code = NULL,
                result = NULL, finished_ms = NULL, worker = NULL, gpus = NULL, reason = ?, moves = ? WHERE seq = ?

-- name: leave_checkpoint | store the checkpoint for the next attempt
UPDATE jobs SET checkpoint = ? WHERE seq = ?

-- name: was_claimed_by | whether an attempt was given to this worker; of a gang, whether it was the first
SELECT 1 FROM history WHERE seq = ? AND attempt = ? AND worker = ? AND state = 'claimed'

-- name: job_hints | the columns that decide whether and where a failed job is retried
SELECT no_retry, asked, failed_on FROM jobs WHERE seq = ?

-- name: reshape_job | add placement hints to a job's requirements, or remove them
UPDATE jobs SET shape = ?, asked = ?, failed_on = ? WHERE seq = ?

-- name: due_jobs | waiting jobs whose time has come
SELECT seq FROM jobs INDEXED BY jobs_due WHERE state = 'waiting' AND blockers = 0 AND ready_ms <= ?
ORDER BY ready_ms, seq LIMIT ?

-- name: next_due | when the next waiting job is due
SELECT min(ready_ms) FROM jobs INDEXED BY jobs_due WHERE state = 'waiting' AND blockers = 0

-- name: wake_job | make a waiting job pending, and return its `job_row` from before, without a worker
UPDATE jobs SET state = 'pending', moves = moves + 1, reason = NULL WHERE seq = ?
RETURNING seq, id, kind, grp, 'waiting', shape, attempt, failures, max_attempts, backoff_ms, moves - 1, NULL, ready_ms, blockers, started_ms

-- name: set_blockers | set the number of unfinished dependencies
UPDATE jobs SET blockers = ? WHERE seq = ?

-- name: shorten_backoffs | cap backoffs at the maximum after a clock correction
UPDATE jobs SET ready_ms = ? WHERE state = 'waiting' AND blockers = 0 AND reason LIKE 'retry:%' AND ready_ms > ?

-- name: dependents | the numbers that wait for this one
SELECT seq FROM deps WHERE dep = ? ORDER BY seq LIMIT ?

-- name: take_list | find or create the list of these ids; a new one has no jobs
INSERT INTO lists (digest, ids, jobs) VALUES (?, ?, 0) ON CONFLICT (digest) DO UPDATE SET jobs = jobs RETURNING list

-- name: ids_of_list | the dependencies that jobs share
SELECT ids FROM lists WHERE list = ?

-- name: left_of_list | how many of them are unfinished
SELECT count(*) FROM deps WHERE seq = ?

-- name: ready_heads | the first pending jobs of each of these shapes, as one JSON list of [shape, numbers, priorities]
SELECT '[' || group_concat((
    SELECT json_array(wanted.value, json_group_array(seq), json_group_array(priority)) FROM (
        SELECT seq, priority FROM jobs INDEXED BY jobs_ready
        WHERE state = 'pending' AND shape = wanted.value ORDER BY priority DESC, seq LIMIT ?2)
)) || ']' FROM json_each(?1) AS wanted

-- name: ahead | how many pending jobs are ahead of one by priority and age
SELECT count(*) FROM jobs INDEXED BY jobs_ready
WHERE state = 'pending' AND (priority > ?1 OR (priority = ?1 AND seq < ?2))

-- name: unstarted_slice | the jobs that a clear cancels
SELECT seq FROM jobs INDEXED BY jobs_by_state WHERE state = ? AND seq <= ? ORDER BY seq LIMIT ?

-- name: in_state_among | the jobs in one state among these numbers (a JSON list)
SELECT j.seq FROM json_each(?) e CROSS JOIN jobs j ON j.seq = e.value WHERE j.state = ?

-- name: held_by | a worker's jobs, except gangs (see gangs_of)
SELECT id FROM jobs j INDEXED BY jobs_held WHERE worker = ? AND state IN ('claimed', 'running')
AND NOT EXISTS (SELECT 1 FROM members m WHERE m.seq = j.seq AND m.attempt = j.attempt) ORDER BY seq

-- name: done_before | finished jobs that are old enough to delete, unless pinned or awaited (dependencies.HELD)
SELECT seq, finished_ms FROM jobs j INDEXED BY jobs_done WHERE state = ? AND state IN ('completed', 'failed', 'cancelled') AND finished_ms < ?
AND NOT EXISTS (SELECT 1 FROM kept_jobs p WHERE p.pinned AND p.seq IN
    (j.seq, (SELECT a.seq FROM arrays a WHERE a.id = substr(j.id, 1, instr(j.id, '.') - 1))))
AND NOT EXISTS (SELECT 1 FROM deps WHERE dep IN
    ((1 << 51) + j.seq, (1 << 51) + (SELECT a.seq FROM arrays a WHERE a.id = substr(j.id, 1, instr(j.id, '.') - 1))))
ORDER BY finished_ms, seq LIMIT ?

-- name: forgotten_jobs | the counted columns of these jobs (a JSON list of numbers), and the end of each spec, which may name a list
SELECT j.seq, state, kind, grp, shape, substr(spec, -60) FROM json_each(?) e CROSS JOIN jobs j ON j.seq = e.value

-- name: keys_beyond | delete the oldest idempotency keys beyond the limit
DELETE FROM keys WHERE key IN (SELECT key FROM keys INDEXED BY keys_age ORDER BY at_ms DESC, key DESC LIMIT -1 OFFSET ?)

-- name: forget_made_keys | delete old generated idempotency keys and records of rejected requests
DELETE FROM keys WHERE key IN (SELECT key FROM keys INDEXED BY keys_age WHERE at_ms BETWEEN ?1 AND ?2 AND (key GLOB ?3 OR key GLOB ?4))

-- name: add_count | add to a counter; the caller deletes it at 0
INSERT INTO counts VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET n = n + ?4 RETURNING n

-- name: put_shape_count | how many jobs of a shape are pending
INSERT INTO shape_counts VALUES (?1, ?2) ON CONFLICT DO UPDATE SET n = ?2

-- name: put_shape | insert or update a shape with its job count
INSERT INTO shapes VALUES (?1, ?2, ?3) ON CONFLICT (shape) DO UPDATE SET jobs = ?3

-- name: add_minute | add to a kind's per-minute counter
INSERT INTO minutes VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO UPDATE SET n = n + ?4

-- name: add_total | add to a kind's total
INSERT INTO totals VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET n = n + ?3

-- name: add_to_books | add to a worker's counters
INSERT INTO workers VALUES (?1, ?2, ?3, ?4, ?5)
ON CONFLICT DO UPDATE SET completed = completed + ?2, failed = failed + ?3, claimed = claimed + ?4, seen_ms = ?5

-- name: all_held | every attempt in progress, for a new leader
SELECT j.id, j.attempt, coalesce(m.worker, j.worker), j.kind, j.state, j.claimed_ms,
       iif(m.rank IS NULL, j.started_ms, m.started_ms),
       j.timeout_ms, j.spec, j.priority, (SELECT requires FROM shapes s WHERE s.shape = j.shape),
       coalesce(m.gpus, j.gpus), coalesce(m.rank, 0), m.rank IS NOT NULL, j.seq,
       iif(j.attempt > 1, (SELECT count(*) FROM history h WHERE h.seq = j.seq AND h.reason = 'released: preempted'), 0),
       j.checkpoint IS NOT NULL OR EXISTS (SELECT 1 FROM saved_files f WHERE f.seq = j.seq)
           OR EXISTS (SELECT 1 FROM snapshots f WHERE f.seq = j.seq AND f.resumes)
FROM jobs j INDEXED BY jobs_by_state LEFT JOIN members m ON m.seq = j.seq AND m.attempt = j.attempt
WHERE j.state = ? AND coalesce(m.state, '') <> 'ended' ORDER BY j.seq, m.rank

-- name: given_up | the workers of these jobs' last attempts, if those were given up while running in this period
SELECT j.seq, j.id, j.attempt, coalesce(m.worker, h.worker), h.at_ms, j.spec
FROM json_each(?1) AS heads CROSS JOIN jobs j ON j.seq = heads.value AND j.attempt > 0
CROSS JOIN history h ON h.seq = j.seq AND h.n = 1 + (SELECT max(n) FROM history r WHERE r.seq = j.seq AND r.attempt = j.attempt AND r.state = 'running')
LEFT JOIN members m ON m.seq = j.seq AND m.attempt = j.attempt
WHERE h.at_ms BETWEEN ?2 AND ?3 AND iif(m.seq IS NOT NULL, m.state = 'running',
    h.state = 'cancelled' OR h.reason IN ('retry: timeout', 'timeout', 'retry: no_sign_of_life', 'no_sign_of_life', 'component_failed')
    OR h.reason LIKE 'released: %' AND h.reason NOT IN ('released: preempted', 'released: drained'))

-- name: job_record | everything about one job
SELECT seq, id, kind, grp, state, priority, (SELECT requires FROM shapes s WHERE s.shape = j.shape), attempt, failures,
       max_attempts, backoff_ms, timeout_ms, blockers, ready_ms, created_ms, claimed_ms, started_ms, finished_ms, worker,
       gpus, unique_key, reason, error, exit_code, token, spec, result, no_retry, asked, checkpoint
FROM jobs j WHERE id = ?

-- name: group_of | the group of a job
SELECT id, grp FROM jobs WHERE id = ?

-- name: span_of | the first and the last number of a job or of an array's members, and when it was submitted
SELECT seq, seq, created_ms FROM jobs WHERE id = ?1 UNION ALL SELECT seq + 1, seq + size, created_ms FROM arrays WHERE id = ?1

-- name: job_history | a job's transitions
SELECT n, at_ms, state, attempt, worker, reason FROM history WHERE seq = ? ORDER BY n

-- name: array_record | everything about one array
SELECT seq, id, size, indexes, kind, grp, unique_key, state, reason, finished_ms, blockers, closed, made, parked, pruned,
       waiting, pending, claimed, running, completed, failed, cancelled, created_ms, template
FROM arrays WHERE id = ?

-- name: job_id_before | the last of the jobs' ids that sorts before this text
SELECT id FROM jobs WHERE id < ? ORDER BY id DESC LIMIT 1

-- name: array_id_before | the same of arrays
SELECT id FROM arrays WHERE id < ? ORDER BY id DESC LIMIT 1

-- name: name_of | a job's name
SELECT json_extract(CAST(spec AS TEXT), '$.name') FROM jobs WHERE id = ?

-- name: last_of_loop | the newest last job of an iteration, in the group of a training loop
SELECT id FROM jobs WHERE grp = ? AND grp >= 'loops/' AND grp < 'loops0' AND unique_key LIKE grp || '/%/last'
ORDER BY seq DESC LIMIT 1

-- name: tried | a failed job, for deciding whether the node is at fault
SELECT seq, id, kind, created_ms, iif(length(spec) < 65536, spec, NULL),
       substr(coalesce(error, ''), -1500), coalesce(asked, (SELECT requires FROM shapes s WHERE s.shape = j.shape))
FROM jobs j WHERE id = ?

-- name: done_since | the newest completed jobs that were claimed since a time
SELECT id, worker, kind, iif(length(spec) < 65536, spec, NULL), claimed_ms, started_ms, finished_ms
FROM jobs INDEXED BY jobs_done
WHERE state = 'completed' AND state IN ('completed', 'failed', 'cancelled') AND finished_ms >= ?1 AND claimed_ms >= ?1
ORDER BY finished_ms DESC, seq DESC LIMIT ?2

-- name: running_since | the oldest running jobs that were claimed since a time
SELECT id, worker, kind, iif(length(spec) < 65536, spec, NULL), claimed_ms, started_ms, NULL
FROM jobs INDEXED BY jobs_by_state WHERE state = 'running' AND claimed_ms >= ?1 ORDER BY seq LIMIT ?2

-- name: recent_failures | newest first
SELECT seq, id, kind, worker, attempt, error, exit_code, finished_ms, spec FROM jobs INDEXED BY jobs_done
WHERE state = 'failed' AND state IN ('completed', 'failed', 'cancelled') ORDER BY finished_ms DESC, seq DESC LIMIT ?

-- name: failed_before | a slice of the failed jobs, newest first
SELECT id, kind, grp, finished_ms, seq, substr(coalesce(error, reason, ''), -1500) FROM jobs INDEXED BY jobs_done
WHERE state = 'failed' AND state IN ('completed', 'failed', 'cancelled') AND finished_ms <= ?
  AND (finished_ms, seq) < (?, ?) AND finished_ms >= ? ORDER BY finished_ms DESC, seq DESC LIMIT ?

-- name: failed_since | the newest failed jobs
SELECT id, kind, worker, substr(coalesce(error, reason, ''), -1500), finished_ms FROM jobs INDEXED BY jobs_done
WHERE state = 'failed' AND state IN ('completed', 'failed', 'cancelled') AND finished_ms >= ?
ORDER BY finished_ms DESC, seq DESC LIMIT ?

-- name: first_of_shape | which pending job of a shape is next
SELECT id FROM jobs INDEXED BY jobs_ready WHERE state = 'pending' AND shape = ?
ORDER BY priority DESC, seq LIMIT 1

-- name: last_done | when a job last reached this final state
SELECT max(finished_ms) FROM jobs INDEXED BY jobs_done
WHERE state = ? AND state IN ('completed', 'failed', 'cancelled')

-- name: oldest_pending | when the oldest pending job was submitted
SELECT created_ms FROM jobs INDEXED BY jobs_by_state WHERE state = 'pending' ORDER BY seq LIMIT 1

-- name: counts | jobs by state, kind and group
SELECT state, kind, grp, n FROM counts WHERE n > 0

-- name: counts_by_kind | jobs by state and kind
SELECT state, kind, sum(n) FROM counts GROUP BY state, kind HAVING sum(n) > 0

-- name: pending_by_age | pending jobs in the order of their submission
SELECT kind, created_ms FROM jobs INDEXED BY jobs_by_state WHERE state = 'pending' ORDER BY seq LIMIT ?

-- name: shape_counts | pending jobs by shape
SELECT shape, n FROM shape_counts c WHERE n > 0 ORDER BY shape

-- name: minutes_since | counters by minute
SELECT minute, kind, what, n FROM minutes WHERE minute >= ?

-- name: totals | counters since the queue was created
SELECT kind, what, n FROM totals

-- name: workers | the counters of every worker
SELECT w.worker, w.completed, w.failed,
       (SELECT count(*) FROM jobs j INDEXED BY jobs_held WHERE j.worker = w.worker AND j.state IN ('claimed', 'running')
        AND NOT EXISTS (SELECT 1 FROM members m WHERE m.seq = j.seq AND m.attempt = j.attempt))
       + (SELECT count(*) FROM members m INDEXED BY members_of JOIN jobs j ON j.seq = m.seq
          WHERE m.worker = w.worker AND m.state <> 'ended' AND j.attempt = m.attempt
          AND j.state IN ('claimed', 'running'))
FROM workers w ORDER BY w.worker
