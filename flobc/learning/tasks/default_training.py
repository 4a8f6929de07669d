"""How a no-code model is trained, unless it is pretrained.

Trainers take a few SGD steps, so that the mean of their updates is close to what pooled data would give. The
server's momentum and many rounds do the rest. A local Adam moves each coordinate about equally far, so the mean acts as
a vote, and a site that alone has a class is outvoted.
"""

from typing import Any

from flobc.learning.task_api.train_settings import TrainSettings

HIDDEN = (128,)
"""One wide layer learns a small site's classes before it learns noise by heart. Two narrow ones did not."""

# An update has 256 examples, the fewest that a site's policy accepts by default. The limit for a gradient only prevents
# divergence: with 10, it also hid inputs in another unit from the table of sites.
SETTINGS = TrainSettings(learning_rate=0.2, batch_size=64, epochs=None, steps=4, clip_norm=20.0)
IMAGE_LEARNING_RATE = 0.1
"""Convolutions have a steeper loss, because all pixels share their weights."""
NUMBER_LEARNING_RATE = 0.05
"""The squared error is four times as curved as the cross-entropy of two classes is at most."""


def suggest_training(*, is_table: bool) -> dict[str, Any]:
    """Return the settings of a chain that suit :data:`SETTINGS`, as keywords of ``run``."""
    return {
        "rounds": 50 if is_table else 100,  # with more, small tables overfit; with fewer, images stay below pooled data
        "schedule": "linear",  # or the last model depends on the last batches, by several points at one site
        # The loss of images varies this much: at 1 %, restarts of the momentum cost up to 3 points. A table's does not,
        # and with 10 % a hostile site tripled it in 25 rounds.
        "max_regression": "2%" if is_table else "10%",
        # Updates vanish at sites that the model fits. With 200 %, a site with its own classes lost over 20 points.
        # With 400 %, a hostile site cost 2 to 3 points more than with this value.
        "norm_factor": "300%",
    }
