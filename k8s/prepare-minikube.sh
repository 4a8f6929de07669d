#!/bin/sh
# Prepares a minikube that has just started for FLoBC. Usage: prepare-minikube.sh PROFILE IMAGE...
set -eu
profile=$1
shift

# minikube limits its network plugin to a tenth of a core, which stalls connections under NetworkPolicies. Each start does.
if [ -n "$(kubectl -n kube-system get daemonset kindnet --ignore-not-found --output name)" ]; then
    kubectl -n kube-system patch daemonset kindnet \
        --patch '{"spec": {"template": {"spec": {"containers": [{"name": "kindnet-cni", "resources": {"limits": null}}]}}}}'
    kubectl -n kube-system rollout status daemonset kindnet --timeout=5m
fi

# This command succeeds even if it could not load an image.
minikube image load --profile "$profile" "$@"
loaded=$(minikube image ls --profile "$profile")
for image; do
    if ! echo "$loaded" | grep -qF "$image"; then
        echo "minikube has not loaded $image, perhaps for lack of disk space; see: minikube logs --profile $profile" >&2
        exit 1
    fi
done
