"""The version of this release."""

__version__ = "3.0.0"
