# Somebody else scales: kubectl or flobc ops scale the trainers, an HPA the ledgers.
scaling: external
trainers: {initialReplicas: 3}
ledgers:
  autoscaling: {enabled: true, minReplicas: 2, maxReplicas: 6}
