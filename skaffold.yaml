# Build the images and install the chart in the cluster that kubectl uses:
#   skaffold run
# Verify its chain. skaffold finds the images of the last build in its cache:
#   skaffold build --quiet | skaffold verify --build-artifacts -
# Install it, copy each changed Python file into the running pods, and uninstall it at Ctrl-C:
#   skaffold dev
# If the cluster is not on this machine, add --default-repo REGISTRY to each command.
apiVersion: skaffold/v4beta13
kind: Config
metadata:
  name: flobc
build:
  tagPolicy:
    inputDigest: {}
  artifacts:
    - image: flobc-ledger
      docker: {dockerfile: services/Dockerfile, target: ledger}
    - image: flobc-validator
      docker: {dockerfile: services/Dockerfile, target: validator}
    - image: flobc-trainer
      docker: {dockerfile: services/Dockerfile, target: trainer}
    - image: flobc-explorer
      docker: {dockerfile: services/Dockerfile, target: explorer}
  local: {useDockerCLI: true} # shares its cache with make images
deploy:
  tolerateFailuresUntilDeadline: true # pods wait for their volumes and for each other
  helm:
    releases:
      - name: flobc
        chartPath: charts/flobc
        namespace: flobc
        createNamespace: true
        skipBuildDependencies: true # the chart has none
        setValues: {scaling: external} # as in make up, for make scale and make load
        # Each image has its own tag, made of what is in it.
        setValueTemplates:
          image.references.ledger: "{{.IMAGE_FULLY_QUALIFIED_flobc_ledger}}"
          image.references.validator: "{{.IMAGE_FULLY_QUALIFIED_flobc_validator}}"
          image.references.trainer: "{{.IMAGE_FULLY_QUALIFIED_flobc_trainer}}"
          image.references.explorer: "{{.IMAGE_FULLY_QUALIFIED_flobc_explorer}}"
verify:
  - name: verify
    container:
      name: verify
      image: flobc-ledger
      command: [python, -m, flobc.cli.main]
      args:
        - verify
        - flobc-ledger.flobc.svc:7000
        - --tls-ca=/secrets/grpc/ca.crt
        - --tls-certificate=/secrets/grpc/tls.crt
        - --tls-key=/secrets/grpc/tls.key
    executionMode:
      kubernetesCluster: {jobManifestPath: k8s/verify-job.yaml}
portForward:
  - {resourceType: service, resourceName: flobc-ledger, namespace: flobc, port: 7000, localPort: 7000}
  - {resourceType: service, resourceName: flobc-explorer, namespace: flobc, port: 80, localPort: 8080}
profiles:
  - name: kind
    activation: [{kubeContext: "^kind-"}]
    patches:
      - {op: add, path: /deploy/helm/releases/0/valuesFiles, value: [k8s/values-kind.yaml]}
  - name: dev
    activation: [{command: dev}]
    patches:
      - {op: add, path: /deploy/helm/releases/0/setValues/development, value: true}
      - op: add
        path: /build/artifacts/0/sync
        value: &sync
          manual:
            - {src: "flobc/**/*.py", dest: /app}
            - {src: "services/ledger/**/*.py", strip: services/ledger/, dest: /app}
            - {src: "services/validator/**/*.py", strip: services/validator/, dest: /app}
            - {src: "services/trainer/**/*.py", strip: services/trainer/, dest: /app}
            - {src: "services/explorer/**/*.py", strip: services/explorer/, dest: /app}
          hooks:
            after:
              # The chart's shell starts the service again. A service that has just crashed needs no signal.
              - container: {command: [sh, -c, "kill $(cat /tmp/service.pid) || true"]}
      - {op: add, path: /build/artifacts/1/sync, value: *sync}
      - {op: add, path: /build/artifacts/2/sync, value: *sync}
      - {op: add, path: /build/artifacts/3/sync, value: *sync}
