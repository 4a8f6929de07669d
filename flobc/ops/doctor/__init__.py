"""Diagnoses a chain and its servers for ``flobc doctor``: what is wrong and how to fix it. It changes nothing.

Each ``check_`` function yields findings and does not stop at the first problem. ``examination`` runs them in order.
"""
