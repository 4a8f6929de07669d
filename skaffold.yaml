# Build the images, deploy the chart, verify the chain:
#   skaffold run -p kind -n flobc          skaffold dev -p kind,dev -n flobc          skaffold verify -n flobc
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
  local: {push: false, useBuildkit: true}
manifests:
  rawYaml: [k8s/namespace.yaml]
deploy:
  kubectl: {}
  helm:
    releases:
      - name: flobc
        chartPath: charts/flobc
        namespace: flobc
        # Each image has a tag of its own, made of what is in it.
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
      args: [verify, "flobc-ledger.flobc.svc:7000"]
    executionMode:
      kubernetesCluster: {jobManifestPath: k8s/verify-job.yaml}
portForward:
  - {resourceType: service, resourceName: flobc-ledger, namespace: flobc, port: 7000, localPort: 7000}
  - {resourceType: service, resourceName: flobc-explorer, namespace: flobc, port: 80, localPort: 8080}
profiles:
  - name: kind
    activation: [{kubeContext: kind-flobc}]
    patches:
      - {op: add, path: /deploy/helm/releases/0/valuesFiles, value: [k8s/values-kind.yaml]}
  # Changed Python files are copied into the pods that run, and the service there begins anew.
  - name: dev
    patches:
      - op: add
        path: /deploy/helm/releases/0/setValues
        value: {development: true}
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
              - container: {command: [sh, -c, kill 1]}
      - {op: add, path: /build/artifacts/1/sync, value: *sync}
      - {op: add, path: /build/artifacts/2/sync, value: *sync}
      - {op: add, path: /build/artifacts/3/sync, value: *sync}
  # One image with a task, for trainers and validators (docs/operate/task-image.md). For your own task, change the folder.
  - name: task
    patches:
      - op: add
        path: /build/artifacts/-
        value:
          image: flobc-task
          context: examples/minilm-lora
          requires:
            - {image: flobc-trainer, alias: TRAINER}
            - {image: flobc-validator, alias: VALIDATOR}
          custom:
            buildCommand: >-
              flobc ops build-image . --data-dir data/north --tag "$IMAGE" --trainer-image "$TRAINER"
              --validator-image "$VALIDATOR" $([ "$PUSH_IMAGE" = true ] && echo --push)
            dependencies: {paths: [.], ignore: [image-values.yaml]}
      - op: add
        path: /deploy/helm/releases/0/valuesFiles
        value: [examples/minilm-lora/image-values.yaml, examples/minilm-lora/parties.yaml]
      - op: add
        path: /deploy/helm/releases/0/setValueTemplates/image.references.trainer
        value: "{{.IMAGE_FULLY_QUALIFIED_flobc_task}}"
      - op: add
        path: /deploy/helm/releases/0/setValueTemplates/image.references.validator
        value: "{{.IMAGE_FULLY_QUALIFIED_flobc_task}}"
  # For make load, which sets the number of trainers itself.
  - name: loadtest
    patches:
      - {op: add, path: /deploy/helm/releases/0/valuesFiles, value: [k8s/values-kind.yaml]}
      - {op: add, path: /deploy/helm/releases/0/setValues, value: {scaling: external}}
