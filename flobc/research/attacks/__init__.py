"""Dishonest trainers and validators. Each knows the honest node that it wraps, but no simulation.

An attack is written ``NAME:key=value,key=value@FRACTION``. For instance, with ``gaussian:std=0.05@0.3`` 30 % of the
trainers add noise. ``NAME`` can also be a user's class, as ``module:Class``.
"""
