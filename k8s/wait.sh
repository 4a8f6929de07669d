#!/bin/sh
# Waits for the first block of the release flobc in the namespace flobc, then prints how to look at the chain.
set -eu
trap '[ $? = 0 ] || echo "There is no block yet. Look for a pod with a problem: kubectl -n flobc get pods" >&2' EXIT

echo "Waiting for the first block; images may have to be downloaded first."
kubectl -n flobc rollout status deployment/flobc-ledger --timeout=15m
kubectl -n flobc exec deployment/flobc-ledger -- python -m flobc.cli.main chain watch 127.0.0.1:7000 --until 1

# A port-forward fails while its pod is not running.
for pages in explorer grafana; do
    kubectl -n flobc rollout status deployment/flobc-$pages --timeout=2m ||
        echo "flobc-$pages is not ready yet. To see why: kubectl -n flobc describe pod -l app.kubernetes.io/component=$pages" >&2
done

token=$(kubectl -n flobc get secret flobc-explorer-password --ignore-not-found -o go-template='{{.data.password | base64decode}}')
cat <<END

The chain is running. Open its pages, each with a command in a separate terminal:
  explorer  kubectl -n flobc port-forward service/flobc-explorer 8080:80   http://127.0.0.1:8080/?token=$token
  Grafana   kubectl -n flobc port-forward service/flobc-grafana 3000       http://127.0.0.1:3000
END
