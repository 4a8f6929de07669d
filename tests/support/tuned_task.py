"""A trained model of the digits at four sites, of which the last one differs. It takes milliseconds."""

from dataclasses import replace

import numpy as np

import flobc
from flobc.learning.tasks.simulated_sites import SimulatedSites, SiteOptions
from tests.support.numpy_digits import NumpyDigits


class TunedDigits(NumpyDigits):
    def __init__(self, **options):
        self._sites = SimulatedSites("sites", "digits", SiteOptions(**options))

    def suggest_settings(self, trainers):
        return flobc.Suggestions({"trainers": 4, "partition": "groups", "validator_partition": "sites"})

    def load(self, source):
        return self._sites.load(source)

    def initial_vector(self, seed):
        splits = self.load(flobc.DataSource(None, seed=0))
        usual = splits.train[np.flatnonzero(splits.groups != "site-3")]
        return self.train(super().initial_vector(seed), usual, replace(self.default_settings, steps=100), seed).vector


own_classes = TunedDigits(differ="classes")
rotated = TunedDigits(differ="inputs")
wrong_codes = TunedDigits(differ="nothing", mistake="codes")
