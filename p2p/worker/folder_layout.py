"""The names in an interactive job's folder through which its programs and its node communicate."""

IDLE_WARNING = ".idle-warning"  # the node writes one line into it before it stops an idle job
JUPYTER = ".jupyter"  # a directory with JupyterLab's configuration, and its packages if the job has none
