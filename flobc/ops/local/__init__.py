"""A whole system as processes on this machine: ``flobc up``, its servers, its backups and its traces."""
