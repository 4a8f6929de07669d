# For OpenShift, which assigns the ids of users and groups itself, and whose name servers listen on port 5353.
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
networkPolicy:
  dnsPorts: [53, 5353]
