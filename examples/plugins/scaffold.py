"""SCAFFOLD: Karimireddy and others, ICML 2020 (arXiv 1910.06378), option II. `flobc docs plugins` runs it."""

from dataclasses import replace

import numpy as np

import flobc


class Scaffold(flobc.TorchTask):
    """The first half of the module's parameters is the control variate, which so travels with the model."""

    def train_with_state(self, vector, examples, settings, seed, state):
        """Correct each step by the difference between the trainer's control variate and the common one."""
        size = self.model_info().tensors[0].size
        control = vector[:size]
        weights = slice(size, 2 * size)  # running statistics follow, and get no correction
        own_control = np.frombuffer(state, np.float32) if state else 0

        model = vector
        for step in range(settings.steps):
            # The seed itself is secret, and differs between runs.
            trained = self.train(model, examples, replace(settings, steps=1), flobc.get_public_seed(seed) + step)
            model = trained.vector.copy()
            model[:size] = control
            model[weights] += settings.learning_rate * (own_control - control)

        change = (vector[weights] - model[weights]) / (settings.steps * settings.learning_rate) - control
        model[:size] += change
        return replace(trained, vector=model), (own_control + change).tobytes()


def aggregate(context, trainers):
    """Average the weights over the round's trainers, and the control variate over all `trainers`."""
    controls, weights = np.split(context.vectors, 2, axis=1)
    return np.append(controls.sum(axis=0) / trainers, weights.mean(axis=0))
