"""SCAFFOLD: Karimireddy and others, ICML 2020 (arXiv 1910.06378), option II. `flobc docs plugins` runs it."""

from dataclasses import replace

import numpy as np

import flobc


class Scaffold(flobc.TorchTask):
    """The first half of the module's parameters is the control variate, which so travels with the model."""

    def train_with_state(self, vector, examples, settings, seed, state):
        """Correct each step by the difference between the trainer's control variate and the common one."""
        control, start = np.split(vector, 2)
        own_control = np.frombuffer(state, np.float32) if state else 0
        weights = start
        for step in range(settings.steps):
            trained = self.train(np.append(control, weights), examples, replace(settings, steps=1), seed + step)
            weights = trained.vector[len(control) :] + settings.learning_rate * (own_control - control)
        change = (start - weights) / (settings.steps * settings.learning_rate) - control
        return replace(trained, vector=np.append(control + change, weights)), (own_control + change).tobytes()


def aggregate(context, trainers):
    """Average the weights over the round's trainers, and the control variate over all `trainers`."""
    controls, weights = np.split(context.vectors, 2, axis=1)
    return np.append(controls.sum(axis=0) / trainers, weights.mean(axis=0))
