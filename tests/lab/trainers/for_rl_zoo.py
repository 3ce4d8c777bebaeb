"""As ``my_envs.py``, an environment for ``rl_zoo3``. As a program, it writes the hyperparameters."""

from pathlib import Path

import gymnasium
import pace


class Declining(gymnasium.Env):
    """Its reward falls with every step of the optimizer, so the first evaluation is best."""

    observation_space = action_space = gymnasium.spaces.Discrete(2)

    def reset(self, *, seed=None, options=None):
        return 0, {}

    def step(self, action):
        import sitecustomize

        return 0, 1_000.0 - sitecustomize.steps_done, True, False, {}


gymnasium.register("MyEnv-v0", Declining)

if __name__ == "__main__":
    timesteps = 10 * pace.SAVES * pace.STEPS_PER_SAVE
    settings = f"policy: MlpPolicy, n_steps: 10, batch_size: 10, n_epochs: 1, n_timesteps: {timesteps}"
    Path("ppo.yml").write_text(f"MyEnv-v0: {{{settings}}}\n")
