"""The names in an attempt's folder that the node shares with the job's programs."""

CHECKPOINT_FILE = "checkpoint.json"
WORK = "work"  # its private working directory
OUTPUTS = "outputs"  # stored as its outputs
CHECKPOINTS = "checkpoints"  # restored for the next attempt
STDIN_FILE = "stdin"
IDLE_WARNING = ".idle-warning"  # the node writes one line into it before it stops an idle interactive job
JUPYTER = ".jupyter"  # a directory with JupyterLab's configuration, and its packages if the job has none
HUB_VIEW = ".huggingface"  # the Hugging Face cache of a job with hf:// inputs
FOLLOW = ".p2p-follow"  # the ledgers of followed folders, and their next files
# $TMPDIR of a confined job that has a root of its own. Every byte counts, as the path of a Unix socket has at most 107.
TEMPORARY = "_"
