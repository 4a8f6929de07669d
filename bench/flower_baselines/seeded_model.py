"""The model of the baseline FedAvgM, with seeded random generators. The baseline's configuration names the function."""

import keras
from fedavgm.models import tf_example


def build_model(seed: int, **arguments: object) -> keras.Model:
    """Return the baseline's model. A client builds it before each training, so the seed also orders the batches."""
    keras.utils.set_random_seed(seed)
    return tf_example(**arguments)
