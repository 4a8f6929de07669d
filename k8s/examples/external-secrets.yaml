# The keys of the release flobc, copied by the External Secrets Operator from a store such as Vault.
# charts/flobc/ci/provided-values.yaml names these Secrets. Put the keys into the store first:
#
#   flobc ops member keygen operator && flobc ops member keygen trainer-0
#   for N in 0 1 2 3; do flobc ops member keygen validator-$N; done
#   vault kv put secret/flobc/ops operator=@operator
#   vault kv put secret/flobc/trainers trainer-0=@trainer-0
#   vault kv put secret/flobc/validators \
#       validator-0=@validator-0 validator-1=@validator-1 validator-2=@validator-2 validator-3=@validator-3
#
# The genesis Job reads the keys before Helm or Argo CD create ordinary objects. With these annotations, the objects may be
# part of the release (extraObjects) or of the same Argo CD application. Each sync creates a hook again, so its Secret is
# an orphan, which stays.
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata:
  name: flobc-operator
  namespace: flobc
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "-20"}
spec:
  target: {creationPolicy: Orphan}
  refreshInterval: 1h
  secretStoreRef: {kind: ClusterSecretStore, name: vault}
  dataFrom: [{extract: {key: flobc/ops}}]
---
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata:
  name: flobc-trainers
  namespace: flobc
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "-20"}
spec:
  target: {creationPolicy: Orphan}
  refreshInterval: 1h
  secretStoreRef: {kind: ClusterSecretStore, name: vault}
  dataFrom: [{extract: {key: flobc/trainers}}]
---
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata:
  name: flobc-validators
  namespace: flobc
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "-20"}
spec:
  target: {creationPolicy: Orphan}
  refreshInterval: 1h
  secretStoreRef: {kind: ClusterSecretStore, name: vault}
  dataFrom: [{extract: {key: flobc/validators}}]
---
# The password for Kafka, and the certificate of Kafka's authority.
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata: {name: flobc-kafka, namespace: flobc}
spec:
  refreshInterval: 1h
  secretStoreRef: {kind: ClusterSecretStore, name: vault}
  data:
    - {secretKey: password, remoteRef: {key: flobc/kafka, property: password}}
    - {secretKey: ca.crt, remoteRef: {key: flobc/kafka, property: ca}}
