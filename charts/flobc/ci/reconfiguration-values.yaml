# An upgrade from four validators to seven, rendered where Helm has no cluster to look into.
validators: {replicas: 7}
reconfiguration:
  autoApprove: true
  live: {generation: 1, validators: 4}
