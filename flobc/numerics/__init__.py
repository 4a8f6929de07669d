"""Exact sums, codecs and aggregation rules on flat vectors. It knows NumPy and Numba, but not the protocol.

Every node gets the same bytes, whatever its CPU, its number of threads or the order of the inputs. This works because
updates are converted to integers before they are combined, and sums of integers are exact (``spec/AGG.md``). This
package imports only numpy, numba, ``flobc.errors`` and ``flobc.host.cache_directory``.
"""
