"""MLflow with its default database and folder of artifacts. The database stores the folder's absolute path."""

import sys

import mlflow


def train(weight, rate, steps):
    for step in steps:
        weight += rate * (1 - weight)
        mlflow.log_metric("loss", 1 - weight, step=step)
    mlflow.log_text(str(weight), "model.txt")


def load(run):
    return float(mlflow.artifacts.load_text(f"{run.info.artifact_uri}/model.txt"))


action, name = sys.argv[1:3]
mlflow.set_experiment("week")
if action == "fit":
    with mlflow.start_run(run_name=name):
        train(0.0, mlflow.log_param("rate", float(sys.argv[3])), range(3))
else:
    (run,) = mlflow.search_runs(filter_string=f"run_name = '{name}'", output_format="list")
    print("weight", load(run))
    with mlflow.start_run(run.info.run_id):
        if action == "test":
            mlflow.log_metric("test_loss", 1 - load(run))
        else:
            train(load(run), float(run.data.params["rate"]), range(3, 6))
