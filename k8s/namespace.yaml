# The namespace of a release. It admits only pods that meet the Pod Security Standard "restricted".
apiVersion: v1
kind: Namespace
metadata:
  name: flobc
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/enforce-version: latest
