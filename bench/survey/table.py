"""The survey's subjects and rows. To time another feature, add a row."""

from __future__ import annotations

from bench.survey import inputs, year
from bench.survey.bed import Bed
from bench.survey.rows import Row, Subject, Target, curl, p2pctl, page, python, setup

EVERYDAY, LEVEL, LINEAR = Target.EVERYDAY, Target.LEVEL, Target.LINEAR
NEW = '"$(mktemp -d -p .)/new"'  # a path that does not exist yet
QUEUE = "from coordination.work_queue import get_work_queue; get_work_queue()"

YEAR = [
    setup(year.fill),
    Row("start", "node", Bed.start, LINEAR).writes(),
    curl("health", EVERYDAY, "/health"),
    curl("status", EVERYDAY, "/status"),
    p2pctl("status", EVERYDAY, "status"),
    p2pctl("status-of-year", LEVEL, "status --since 365d"),
    curl("summary", EVERYDAY, "/summary"),
    curl("history", LEVEL, "/history?since=365d"),
    curl("metrics", EVERYDAY, "/metrics"),
    curl("stats", EVERYDAY, "/work_queue_status"),
    p2pctl("stats", EVERYDAY, "jobs stats"),
    python("stats", EVERYDAY, f"{QUEUE}.get_stats()"),
    p2pctl("top", LEVEL, "cluster top --once"),
    p2pctl("doctor", LEVEL, "cluster doctor || true"),
    p2pctl("nodes", EVERYDAY, "nodes"),
    p2pctl("workers", EVERYDAY, "nodes workers"),
    p2pctl("alerts", EVERYDAY, "cluster alerts"),
    p2pctl("events", EVERYDAY, "cluster events"),
    curl("jobs", EVERYDAY, "/jobs"),
    p2pctl("jobs", EVERYDAY, "jobs"),
    python("jobs", EVERYDAY, f"{QUEUE}.list_jobs(limit=50)"),
    p2pctl("jobs-of-user", EVERYDAY, "jobs --user user0"),
    p2pctl("jobs-of-new-user", EVERYDAY, "jobs --user newcomer"),
    p2pctl("jobs-of-group", EVERYDAY, "jobs --group group1 --state failed"),
    p2pctl("jobs-of-node", EVERYDAY, "jobs --node n2"),
    p2pctl("jobs-of-array", EVERYDAY, "jobs --array $ARRAY"),
    p2pctl("jobs-running", EVERYDAY, "jobs --state running"),
    p2pctl("search", LINEAR, "jobs --search 'play 1-1'"),
    p2pctl("failures", EVERYDAY, "jobs failures"),
    p2pctl("failures-of-node", EVERYDAY, "jobs failures --node n2"),
    p2pctl("stuck", EVERYDAY, "jobs stuck"),
    curl("job", EVERYDAY, "/jobs/$JOB"),
    p2pctl("job", EVERYDAY, "job $JOB"),
    python("job", EVERYDAY, "client.job(env['JOB']).record()"),
    p2pctl("job-by-name", EVERYDAY, "job oldest"),
    p2pctl("why", EVERYDAY, "why $JOB"),
    p2pctl("why-array", EVERYDAY, "why $ARRAY"),
    curl("logs", EVERYDAY, "/jobs/$JOB/logs"),
    p2pctl("logs", EVERYDAY, "logs $JOB"),
    python("logs", EVERYDAY, "list(client.logs(env['JOB']))"),
    p2pctl("results", LEVEL, "results $ARRAY"),
    p2pctl("fetch", LEVEL, f"fetch $JOB {NEW}"),
    curl("files", EVERYDAY, "/files?limit=50"),
    p2pctl("files", LINEAR, "files list"),
    curl("versions", EVERYDAY, "/files/games?limit=50"),
    p2pctl("versions", EVERYDAY, "files show games"),
    curl("version", EVERYDAY, "/files/games@2"),
    curl("download", EVERYDAY, "/download/games"),
    p2pctl("download", EVERYDAY, f"files get games {NEW}"),
    curl("file-usage", EVERYDAY, "/file-usage"),
    p2pctl("file-usage", EVERYDAY, "files usage"),
    p2pctl("missing-files", EVERYDAY, "files missing"),
    p2pctl("audit", EVERYDAY, "cluster audit"),
    p2pctl("audit-search", LINEAR, "cluster audit nothing"),
    curl("costs", LINEAR, "/costs?by=user"),
    p2pctl("pools", EVERYDAY, "nodes pools"),
    p2pctl("gpu-hours", LINEAR, "nodes gpus --usage user"),  # it includes the costs of all jobs
    p2pctl("quotas", EVERYDAY, "cluster quota"),
    p2pctl("squeue", EVERYDAY, "slurm squeue"),
    p2pctl("sacct", LEVEL, "slurm sacct -j $JOB"),
    p2pctl("sacct-today", LINEAR, "slurm sacct -a"),
    page("trainings", LEVEL, "#/"),
    page("fleet", LEVEL, "#/fleet"),
    page("jobs", LEVEL, "#/jobs"),
    page("job", LEVEL, "#/jobs/$JOB"),
    page("queue", LEVEL, "#/queue"),
    page("node", LEVEL, "#/nodes/n1"),
    page("files", LEVEL, "#/files"),
    page("versions", LEVEL, "#/files/games"),
    page("pools", LEVEL, "#/pools"),
    page("events", LEVEL, "#/events"),
    p2pctl(
        "new-job", LEVEL, "submit --wait --working-dir project --output games --publish games -- sh play.sh"
    ).writes(),
    p2pctl("job-with-window", LEVEL, "submit --wait --input games@last20:in -- true").writes(),
    p2pctl("tag", LEVEL, "files tag games@2 good").writes(),
    p2pctl("drop", LEVEL, "files drop games@3").writes(),
    p2pctl("rollback", LINEAR, "files rollback games@2 --dry-run").writes(),
    # After a restart, a node's first deletion counts the references to all its stored files.
    p2pctl("first-rm", LINEAR, "jobs rm $OLD_ARRAY").writes(),
    p2pctl("rm", LEVEL, "jobs rm $ARRAY").writes(),
    p2pctl("new-leader", LINEAR, "cluster transfer").writes(),
]

QUEUED = [
    setup(inputs.batches),
    curl("submit-distinct", LINEAR, "/jobs", "distinct.json").writes(),
    curl("submit-chain", LINEAR, "/jobs", "chain.json").writes(),
    p2pctl("submit-steps", LINEAR, "submit --file steps.yaml").writes("STEP"),
    p2pctl("submit-array", LINEAR, "submit --no-cwd --gpus 1 --array 1-$((N * 10)) -- train").writes("ARRAY"),
    python("submit", LINEAR, f"{QUEUE}.add_jobs([dict(command=['x'], requires={{'gpus': 2}})] * N)").writes(),
    curl("submit-one", LEVEL, "/jobs", "one.json"),
    p2pctl("run-one", LEVEL, "submit --wait --no-cwd -- true"),
    p2pctl("status", EVERYDAY, "status"),
    p2pctl("jobs", EVERYDAY, "jobs"),
    p2pctl("why", EVERYDAY, "why $STEP"),
    p2pctl("why-array", EVERYDAY, "why $ARRAY"),
    curl("graph", LEVEL, "/jobs/$STEP/graph"),
    curl("reasons", EVERYDAY, "/work_queue/reasons"),
    curl("metrics", EVERYDAY, "/metrics"),
    python("list", LINEAR, f"{QUEUE}.list_jobs()"),
    p2pctl("squeue", LINEAR, "slurm squeue"),
    page("trainings", LEVEL, "#/"),
    page("queue", LEVEL, "#/queue"),
    page("pipeline", LEVEL, "#/jobs/$STEP"),
    p2pctl("cancel-steps", LINEAR, "cancel $STEP").writes(),
    p2pctl("retry-steps", LINEAR, "retry $STEP").writes(),
    p2pctl("cancel-array", LINEAR, "cancel $ARRAY").writes(),
    p2pctl("cancel-all", LINEAR, "cancel --queued --yes").writes(),
]

GRID = "--samples $N --seed 1 --grid 'lr=loguniform(1e-5,1e-2)' --grid bs=32,64,128 -- train {lr} {bs}"
SWEEP = [
    p2pctl("submit", LINEAR, f"submit --no-cwd --cpus 0 --label scripted=yes {GRID}").writes("ARRAY"),
    Row("complete", "worker", inputs.finish_runs, LINEAR).writes(),
    curl("results", LINEAR, "/results?jobs=$ARRAY&sort=val&limit=50"),
    p2pctl("results", LINEAR, "results $ARRAY --sort val --csv"),
    python("results", LINEAR, "client.results(env['ARRAY'], sort='val')"),
    p2pctl("wait", LINEAR, "wait $ARRAY"),
    p2pctl("why", EVERYDAY, "why $ARRAY"),
    p2pctl("run", EVERYDAY, "job $ARRAY.1"),
    p2pctl("jobs", EVERYDAY, "jobs"),
    p2pctl("status", EVERYDAY, "status"),
    page("array", LINEAR, "#/jobs/$ARRAY"),
    page("compare", LINEAR, "#/compare?jobs=$ARRAY"),
]

WRITE_OUTPUTS = """sh -c 'python write_files.py "$P2P_OUTPUT_DIR" $0' $N"""
OUTPUTS = [
    setup(inputs.programs),
    p2pctl("store", LINEAR, f"submit --name made -- {WRITE_OUTPUTS}; p2pctl wait made").writes("JOB"),
    curl("page", EVERYDAY, "/jobs/$JOB/files?limit=100"),
    curl("last-page", EVERYDAY, "/jobs/$JOB/files?limit=100&after=$((N - 1))"),
    curl("file", EVERYDAY, "/jobs/$JOB/files/flat/1.txt"),
    python("file", EVERYDAY, "client.file(env['JOB'], 'flat/1.txt')"),
    p2pctl("job", EVERYDAY, "job $JOB"),
    p2pctl("fetch-one", LEVEL, f"fetch $JOB {NEW} --include flat/1.txt"),
    page("job", LEVEL, "#/jobs/$JOB?tab=files"),
    p2pctl("fetch", LINEAR, "fetch $JOB fetched").writes(),
    p2pctl("fetch-again", LINEAR, "fetch $JOB fetched"),
    p2pctl("from", LINEAR, "submit --wait --no-cwd --from $JOB:in -- true").writes(),
    p2pctl("rm", LINEAR, "jobs rm --force $JOB").writes(),
]

PROJECT = [
    setup(inputs.programs),
    setup("mkdir project; python write_files.py project $N"),
    p2pctl("submit", LINEAR, "submit --yes --working-dir project -- true >old; p2pctl wait $(<old); cat old").writes(
        "OLD"
    ),
    p2pctl("submit-unchanged", LINEAR, "submit --yes --gpus 1 --working-dir project -- true"),
    setup("echo edited > project/flat/1.txt"),
    p2pctl("submit-edited", LINEAR, "submit --yes --gpus 1 --working-dir project -- true").writes("JOB"),
    Row("run", "p2pctl", "cd project; p2pctl run --yes --gpus 0 -- touch result", LINEAR).writes(),
    p2pctl("diff", LINEAR, "jobs diff $OLD $JOB"),
    p2pctl("rerun", LINEAR, "rerun --wait $OLD").writes(),
    python("submit", LINEAR, "Client(working_dir='project').submit(abs, -1).result()").writes(),
    p2pctl("put", LINEAR, "files put project data").writes(),
    p2pctl("get", LINEAR, f"files get data {NEW}"),
    curl("download", LINEAR, "/download/data"),
    curl("download-one", EVERYDAY, "/download/data?path=flat/1.txt"),
    p2pctl("input", LINEAR, "submit --wait --no-cwd --input data:in -- true").writes(),
    p2pctl("backup", LINEAR, "cluster backup $PWD/backup").writes(),
    p2pctl("backup-again", LINEAR, "cluster backup $PWD/backup").writes(),
]

LARGE_FILE = [
    setup("mkdir model; head -c ${N}M /dev/urandom > model/weights"),
    p2pctl("put", LINEAR, "files put model model").writes(),
    p2pctl("get", LINEAR, "files get model got; rm -r got"),
    curl("download", LINEAR, "/download/model"),
    p2pctl("input", LINEAR, "submit --wait --no-cwd --input model:in -- true").writes(),
    p2pctl(
        "output",
        LINEAR,
        """submit --name made -- sh -c 'head -c $0M /dev/urandom > $P2P_OUTPUT_DIR/w' $N; p2pctl wait made""",
    ).writes("JOB"),
    p2pctl("fetch", LINEAR, "fetch $JOB got; rm -r got"),
    python("fetch", LINEAR, "import shutil; client.fetch(env['JOB'], 'got'); shutil.rmtree('got')"),
]

TRAINING = [
    setup(inputs.programs),
    p2pctl(
        "train", LINEAR, "submit --name t --metric 'val=val loss (\\S+)' -- python train.py $N; p2pctl wait t"
    ).writes("JOB"),
    curl("logs", LINEAR, "/jobs/$JOB/logs"),
    p2pctl("logs", LINEAR, "logs $JOB"),
    python("logs", LINEAR, "list(client.logs(env['JOB']))"),
    curl("tail", EVERYDAY, "/jobs/$JOB/logs?tail=20"),
    p2pctl("tail", EVERYDAY, "logs $JOB --tail 20"),
    p2pctl("grep", LINEAR, "logs $JOB --grep 'step 1:'"),
    p2pctl("job", EVERYDAY, "job $JOB"),
    p2pctl("why", EVERYDAY, "why $JOB"),
    curl("curves", LEVEL, "/curves?jobs=$JOB"),
    p2pctl("plot", LEVEL, "jobs plot $JOB"),
    curl("reports", LEVEL, "/jobs/$JOB/reports?limit=100"),
    python("reports", LINEAR, "client.reports(env['JOB'])"),
    page("job", LEVEL, "#/jobs/$JOB"),
    page("logs", LEVEL, "#/jobs/$JOB?tab=log"),
    p2pctl("follow", LINEAR, "submit --wait -- python train.py $N").writes(),
]

PLAY = """sh -c 'echo played; echo $P2P_JOB_ID > $P2P_OUTPUT_DIR/game'"""
DISTINCT = "[dict(command=['true'], requires=dict(cpus=0.01, memory_mb=20 + n % 500)) for n in range(N)]"
ARRAY = [
    p2pctl(
        "run", LINEAR, f"submit --no-cwd --cpus 0.25 --array 1-$N -- {PLAY} >id; p2pctl wait $(<id) >&2; cat id"
    ).writes("ARRAY"),
    p2pctl("fetch", LINEAR, f"fetch $ARRAY {NEW}"),
    python("fetch", LINEAR, "import tempfile; client.fetch(env['ARRAY'], tempfile.mkdtemp(dir='.'))"),
    p2pctl("grep", LINEAR, "logs $ARRAY --grep played"),
    p2pctl("from", LINEAR, "submit --wait --no-cwd --from $ARRAY:in -- true").writes(),
    python("submit-each", LINEAR, "client.wait([client.submit(['true'], cpus=0.25) for _ in range(N)])").writes(),
    python("distinct", LINEAR, f"{QUEUE}.add_jobs({DISTINCT}); client.submit(['true'], priority=0).result()").writes(),
    python("map", LINEAR, "client.map(abs, range(N * 100)).result()").writes(),
    python("executor", LINEAR, "with client.executor(2) as pool: list(pool.map(abs, range(N * 20)))").writes(),
    setup(inputs.components),
    p2pctl("components", LINEAR, "submit --wait --file game/game.yaml").writes(),
    p2pctl("why-components", LINEAR, "why game"),
    p2pctl("clean", LINEAR, "nodes clean n1").writes(),
]

SERVICE = [
    setup("mkdir site; head -c ${N}M /dev/urandom > site/large"),
    p2pctl(
        "start", LEVEL, "submit --service --name web --cwd $PWD/site -- python -m http.server 0 --bind 127.0.0.1"
    ).writes("JOB"),
    p2pctl("port-forward", LINEAR, "jobs port-forward web -- curl -fsS {url}/large"),
    p2pctl("exec", LINEAR, "jobs exec $JOB -- cat large"),
    p2pctl("stack", LEVEL, "jobs stack $JOB"),
    curl("processes", EVERYDAY, "/jobs/$JOB/processes"),
    p2pctl("why", EVERYDAY, "why web"),
]

TEAM = [
    Row("add", "http", inputs.team, LINEAR).writes(),
    p2pctl("apply", LINEAR, "jobs apply --yes jobs.yaml").writes(),
    p2pctl("populate", LINEAR, "jobs populate --force").writes(),
    p2pctl("status", LINEAR, "status"),
    p2pctl("whoami", EVERYDAY, "cluster whoami"),
    p2pctl("users", LINEAR, "cluster users"),
    p2pctl("quotas", LINEAR, "cluster quota"),
    p2pctl("secrets", LINEAR, "jobs secrets"),
    p2pctl("schedules", LINEAR, "jobs schedules"),
    p2pctl("populator", LINEAR, "jobs populator"),
    curl("flows", LINEAR, "/flows"),
    p2pctl("run-one", LEVEL, "submit --wait --no-cwd -- true"),
    page("fleet", LINEAR, "#/fleet"),
    page("automation", LINEAR, "#/automation"),
]

NODES = [
    setup(inputs.crowd),
    curl("health", EVERYDAY, "/health"),
    curl("status", LINEAR, "/status"),
    p2pctl("status", LINEAR, "status"),
    curl("nodes", LINEAR, "/nodes"),
    p2pctl("nodes", LINEAR, "nodes"),
    curl("metrics", LINEAR, "/metrics"),
    p2pctl("jobs", EVERYDAY, "jobs"),
    p2pctl("top", LINEAR, "cluster top --once"),
    p2pctl("sinfo", LINEAR, "slurm sinfo"),
    page("cluster", LINEAR, "#/cluster"),
    page("gpus", LINEAR, "#/gpus"),
]

SUBJECTS = [
    Subject("year", 10_000, "finished jobs in a year", YEAR, nodes=3),
    Subject("queue", 1_000, "pending jobs of each shape", QUEUED),
    Subject("sweep", 1_000, "runs of a grid", SWEEP),
    Subject("outputs", 10_000, "output files of one job", OUTPUTS, nodes=3),
    Subject("project", 2_000, "files in a folder", PROJECT),
    Subject("large-file", 50, "MiB in one file", LARGE_FILE, nodes=3),
    Subject("training", 20_000, "log lines and reports", TRAINING),
    Subject("array", 50, "short jobs", ARRAY),
    Subject("service", 20, "MiB from a service", SERVICE),
    Subject("team", 20, "users, kinds and schedules", TEAM),
    Subject("nodes", 100, "nodes with eight GPUs", NODES, has_token=False),
]
