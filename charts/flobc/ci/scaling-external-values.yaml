# Scaling happens outside Helm: kubectl or flobc ops scale the trainers, an HPA the ledgers.
scaling: external
ratio: "3:4"
ledgers:
  autoscaling: {enabled: true, minReplicas: 2, maxReplicas: 6}
