"""The explorer as a service: shows the chain of some ledgers. The pages are in :mod:`flobc.explorer`."""
