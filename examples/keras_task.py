"""A Keras 3 model. Try it with: KERAS_BACKEND=torch flobc run keras_task.py."""

import keras
from keras import layers
from sklearn.datasets import load_digits

from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings, split_three_ways


def build_model() -> keras.Model:
    """Build a model that returns logits. Trainers call its ``fit``."""
    model = keras.Sequential(
        [
            keras.Input((64,)),
            layers.Dense(32, activation="relu", kernel_regularizer=keras.regularizers.L2(1e-4)),
            layers.BatchNormalization(momentum=0.9),
            layers.Dropout(0.1),
            layers.Dense(10),
        ]
    )
    model.compile(keras.optimizers.Adam(0.01), keras.losses.SparseCategoricalCrossentropy(from_logits=True))
    return model


def load(_source: DataSource) -> Splits:
    """Return scikit-learn's digits; a real loader reads from the directory of the source."""
    pixels, labels = load_digits(return_X_y=True)
    return split_three_ways(Examples(pixels / 16, labels), validation=300, test=300)


task = TorchTask("keras-digits", build_model, load, TrainSettings(optimizer="adam", learning_rate=0.01))
