"""The sections of docs/reference/settings.md about jobs: the format of a job file, and the variables of a job."""

from __future__ import annotations

from p2p.reference.fields import table

JOB_FILES = """## Job files

`p2pctl submit --file` reads a job file, and `p2pctl run` reads the project's `p2p.yaml` if it has one job. The file is
YAML or JSON with one job, a list of jobs, or a list under `jobs`. It can also be JSON Lines, or a `.txt` file with one
shell command per line. The whole file is validated before any job is submitted.

A key is an [option of `submit`](cli.md#p2pctl-submit) without its dashes, or a [field of the API](http-api.md#jobspec).
A repeatable option takes one value or a list, and `NAME=VALUE` options also take a mapping. These keys are special:

| key | meaning |
|---|---|
| `command` | a list, which runs without a shell, or a string, which runs in `sh` if it has shell syntax |
| `working-dir`, `grid-file`, `cwd` | relative to the file; with `working-dir`, `cwd` is inside the upload |
| `array` | `10` means ten runs, and `"10"` the single index 10 |
| `stdin` | the text itself |
| `continue` | `--continue` or `--no-continue` for `p2pctl run`, which outranks `P2P_CONTINUE`; `submit` ignores it |
| `components` | [programs that run as one job](../guides/components.md), by name |
| `depends-on`, `from` | the name of another job in the file, `"#0"` for its first job, or a full id |

A job without `working-dir`, `cwd` or `components` starts in an empty folder. A command of several lines stops at
the first that fails. Inside `[ ]`, quote values that have commas: `grid: ["lr=0.1,0.2"]`.

A setting means the same wherever it is written. A job's [kind](#jobsyaml) comes first, then the file, and then the
command line, whose options apply to every job of the file. The defaults of `p2pctl run` fill in what the file and the
options leave out. A later source changes an earlier one by these rules, which also hold for `p2pctl rerun` and for the
keys of a component:

| setting | a later value |
|---|---|
| `env`, `secret`, `input`, `from`, `param`, `grid`, `metric`, `label`, `not-label` | is merged by name |
| `output`, `not-node`, `depends-on` | is added, except that `rerun` replaces the dependencies |
| `output: none` | replaces the other outputs |
| `param` with a name of the grid | fixes that name at one value |
| `array`, `grid-file` | replaces an array or a grid |
| `gpus: 0` | also drops the other requirements on GPUs |
| any other | replaces the earlier value |

For completion in an editor, save [job.schema.json](job.schema.json) beside the file, and start the file with
`# yaml-language-server: $schema=job.schema.json`.
"""
VARIABLES = {
    "P2P_JOB_ID P2P_JOB_NUMBER P2P_JOB_NAME P2P_JOB_GROUP": "the job's id, number, name (if it has one) and group",
    "P2P_ARRAY_ID P2P_ARRAY_NUMBER P2P_ARRAY_INDEX P2P_ARRAY_SIZE": "the array's id and number, the run's index, "
    "and the number of runs",
    "P2P_USER": "the job's user, which the jobs that it submits inherit",
    "P2P_ATTEMPT P2P_FENCE_TOKEN": "the attempt's number, from 1, and a token that increases with each attempt",
    "P2P_CPUS P2P_MEMORY_MB": "the requested cores, and the requested memory if any",
    "OMP_NUM_THREADS MKL_NUM_THREADS OPENBLAS_NUM_THREADS BLIS_NUM_THREADS NUMEXPR_NUM_THREADS NUMBA_NUM_THREADS": (
        "the requested whole cores, at least 1; none is set without `cpus`, for a Slurm script or an engine, or if "
        "`env` has `OMP_NUM_THREADS`"
    ),
    "CUDA_VISIBLE_DEVICES P2P_GPU_INDEXES": "the job's GPUs, and their indexes on the machine",
    "P2P_GRACE_SECONDS": "the time between SIGTERM and SIGKILL",
    "P2P_JOB_DIR P2P_OUTPUT_DIR P2P_CHECKPOINT_DIR P2P_INPUT_DIR": "the folders for reports, outputs, checkpoints and "
    "inputs",
    "P2P_HOST_JOB_DIR": "the host's path of `P2P_JOB_DIR`, if a resumed attempt sees its folder at an earlier path",
    "P2P_INPUT_MODE": "how inputs are provided; the one `P2P_` variable that a job may set",
    "HF_HUB_CACHE P2P_HF_CACHE": "the Hugging Face cache of a job with `hf://` inputs; the second also in an image",
    "P2P_FROM P2P_BEST_JOB P2P_BEST_PARAM_…": "the jobs whose outputs it received, and the best one with its params",
    "P2P_NODE_ID P2P_URL": "the job's node, and the URL at which the job can submit other jobs",
    "P2P_TOKEN P2P_TLS_CA": "the attempt's own credential, and the CA's certificate file, if the cluster uses them",
    "P2P_SECRETS": "the job's secrets as `VARIABLE=NAME`, separated by commas",
    "P2P_GIT_COMMIT P2P_GIT_BRANCH P2P_GIT_DIRTY": "the state of the checkout that the job was submitted from",
    "GIT_CEILING_DIRECTORIES": "a boundary that stops git from finding a repository above the job folders",
    "P2P_ENTERED": "1 in a process that `p2pctl jobs exec` has started; the job does not wait for it",
    "P2P_NODE_PREFIX": "the node's Python environment; unset it to let pip or uv change that environment",
    "MASTER_ADDR MASTER_PORT RANK NODE_RANK WORLD_SIZE": "in a gang, the values that torchrun and similar tools read",
    "LOCAL_RANK LOCAL_WORLD_SIZE": "0 and 1 in a gang whose ranks have one GPU or none; to let Lightning start "
    "several CPU processes, use `env -u LOCAL_RANK`",
    "GLOO_SOCKET_IFNAME NCCL_SOCKET_IFNAME": "the network interface that reaches the gang, if not already set",
    "P2P_GANG_NODES P2P_GANG_ADDRESSES": "the ids and addresses of a gang's nodes in rank order, separated by commas",
    "P2P_GANG_KEY": "a random secret that the ranks of this attempt share",
    "SLURM_…": "Slurm's variables, in jobs from `p2pctl slurm sbatch`",
    "WANDB_NAME WANDB_RUN_GROUP MLFLOW_RUN_CONTEXT": "run names and tags for experiment trackers, if not already set",
    "TRACEPARENT": "the job's trace context, if tracing is enabled",
}


def sections() -> list[str]:
    rows = ([" ".join(f"`{name}`" for name in names.split()), value] for names, value in VARIABLES.items())
    return [JOB_FILES, "## Variables of a job\n", *table(("variable", "value"), rows)]
