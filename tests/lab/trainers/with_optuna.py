"""An Optuna study in SQLite, with one trial for each save. Later trials have a penalty, so the first is best."""

from pathlib import Path

import optuna
import pace


def objective(trial):
    value = trial.suggest_float("x", -1, 1) ** 2 + trial.number
    done = len(trial.study.get_trials(deepcopy=False, states=[optuna.trial.TrialState.COMPLETE]))
    for step in range(pace.STEPS_PER_SAVE):
        pace.before_step(done * pace.STEPS_PER_SAVE + step)
    return value


trials = pace.SAVES
Path("out").mkdir(exist_ok=True)
study = optuna.create_study(study_name="search", storage="sqlite:///out/study.db", load_if_exists=True)
study.optimize(objective, callbacks=[optuna.study.MaxTrialsCallback(trials)])
