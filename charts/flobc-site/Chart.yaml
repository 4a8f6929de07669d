apiVersion: v2
name: flobc-site
description: A member of a FLoBC federation, which runs every study that it consents to
type: application
version: 3.0.0
appVersion: "3.0.0"
kubeVersion: ">=1.29.0-0"  # sidecar containers
