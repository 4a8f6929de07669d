# A cluster for development: kind create cluster --name flobc --config k8s/kind.yaml
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
# One node, because each further node would store its own copy of all images.
nodes:
  - role: control-plane
