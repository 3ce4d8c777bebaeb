"""A JAX loop with Orbax's manager. The validation data differ from the training data, so an early step is best."""

from pathlib import Path

import jax
import orbax.checkpoint as ocp
import pace


def loss(weights, target):
    return ((weights - target) ** 2).mean()


state = {"step": 0, "weights": jax.numpy.zeros(16)}
best = ocp.checkpoint_managers.BestN(get_metric_fn=lambda metrics: -metrics["val_loss"], n=1)
policy = ocp.checkpoint_managers.AnyPreservationPolicy([best, ocp.checkpoint_managers.LatestN(1)])
options = ocp.CheckpointManagerOptions(best_fn=best.get_metric_fn, preservation_policy=policy)
manager = ocp.CheckpointManager(Path("out").resolve(), options=options)
if manager.latest_step() is not None:
    state = manager.restore(manager.latest_step(), args=ocp.args.StandardRestore(state))

gradient = jax.jit(jax.grad(loss))
while state["step"] < pace.SAVES * pace.STEPS_PER_SAVE:
    pace.before_step(state["step"])
    state = {"step": state["step"] + 1, "weights": state["weights"] - 0.2 * gradient(state["weights"], 4.0)}
    if state["step"] % pace.STEPS_PER_SAVE == 0:
        val_loss = float(loss(state["weights"], 1.0))
        print(f"step {state['step']}: val loss {val_loss}")
        manager.save(state["step"], args=ocp.args.StandardSave(state), metrics={"val_loss": val_loss})
manager.close()
