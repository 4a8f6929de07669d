"""A Keras 3 script. Try it with: KERAS_BACKEND=torch flobc run 'script:keras_script.py {index} {count}'."""

import sys

import keras
from keras import layers
from sklearn.datasets import load_digits
from sklearn.model_selection import train_test_split

import flobc

site, sites = map(int, sys.argv[1:] or (0, 1))
pixels, digits = (part[site::sites] for part in load_digits(return_X_y=True))
x, x_val, y, y_val = train_test_split(pixels / 16, digits, random_state=0)

model = keras.Sequential(
    [
        keras.Input((64,)),
        layers.Dense(32, activation="relu", kernel_regularizer=keras.regularizers.L2(1e-4)),
        layers.BatchNormalization(momentum=0.9),
        layers.Dropout(0.1),
        layers.Dense(10, activation="softmax"),
    ]
)
model.compile(keras.optimizers.Adam(0.01), "sparse_categorical_crossentropy", metrics=["accuracy"])
model.fit(x, y, epochs=30, callbacks=[flobc.federate(model, training=x, validation=(x_val, y_val))])
