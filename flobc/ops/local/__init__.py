"""A whole system as processes on this machine: ``flobc up``, its servers and its services."""
