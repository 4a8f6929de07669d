apiVersion: v2
name: flobc
description: Federated learning on a chain that anyone can verify
type: application
version: 3.0.0
appVersion: "3.0.0"
kubeVersion: ">=1.28.0-0"  # a pod's index as a label, gRPC probes
