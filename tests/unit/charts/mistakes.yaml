# Mistakes of operators, each with what the message must name, and the nearest valid key or value where there is one.
# Misspelt keys:
- {names: validator, use: validators, values: {validator: {replicas: 4}}}
- {names: image.repository, use: registry, values: {image: {repository: registry.example.org/flobc}}}
- {names: image.pullSecret, use: pullSecrets, values: {image: {pullSecret: regcred}}}
- {names: ledgers.replica, use: replicas, values: {ledgers: {replica: 2}}}
- {names: explorer.ingress.hostname, use: host, values: {explorer: {ingress: {hostname: chain.example.org}}}}
- {names: kafka.external.bootstrapServers, use: address, values: {kafka: {mode: external, external: {bootstrapServers: "kafka:9092"}}}}
- {names: redis.external.host, use: address, values: {redis: {mode: external, external: {host: redis}}}}
- {names: monitoring.podmonitor, use: podMonitor, values: {monitoring: {podmonitor: {enabled: true}}}}
- {names: trainers.nodeselector, use: nodeSelector, values: {trainers: {nodeselector: {gpu: "true"}}}}
- {names: persistence, use: trainers.storage, values: {persistence: {enabled: true}}}
- {names: replicaCount, use: trainers.replicas, values: {replicaCount: 3}}
- {names: grpc.tls.trainers, use: trainer, values: {grpc: {tls: {trainers: cert}}}}
- {names: trainers.tolerations, use: operator, values: {trainers: {tolerations: [{key: gpu, operators: Exists}]}}}
- {names: trainers.affinity, use: nodeAffinity, values: {trainers: {affinity: {nodeAffinty: {}}}}}
- {names: networkPolicy.viewers, use: podSelector, values: {networkPolicy: {viewers: [{podSelectors: {}}]}}}
- {names: trainers.extraVolumes, use: configMap, values: {trainers: {extraVolumes: [{name: sets, configmap: {name: a}}]}}}
- {names: trainers.extraEnv, use: FLOBC_DEVICE, values: {trainers: {extraEnv: [{name: FLOBC_DEVISE, value: cuda}]}}}
- {names: chain.options, use: "--sync", values: {chain: {options: [--synk, ssp]}}}
# Wrong types:
- {names: trainers.replicas, use: "6", values: {trainers: {replicas: three}}}
- {names: chain.seed, use: "1", values: {chain: {seed: 1.5}}}
- {names: explorer.enabled, use: "false", values: {explorer: {enabled: "false"}}}
- {names: image.tag, use: '"1.2"', values: {image: {tag: 1.2}}}
- {names: trainers.podLabels, use: '"7"', values: {trainers: {podLabels: {team: 7}}}}
- {names: trainers.podAnnotations, use: '"true"', values: {trainers: {podAnnotations: {prometheus.io/scrape: true}}}}
- {names: trainers.nodeSelector, use: '"true"', values: {trainers: {nodeSelector: {gpu: true}}}}
- {names: trainers.extraEnv, use: '"4"', values: {trainers: {extraEnv: [{name: WORKERS, value: 4}]}}}
- {names: ledgers.external, use: '["north:7000"]', values: {ledgers: {external: "north:7000"}}}
- {names: trainers, use: trainers.replicas, values: {trainers: 7}}
- {names: chain.options, use: '"3"', values: {chain: {options: [--quota, 3]}}}
- {names: networkPolicy.kubernetesPorts, use: "6443", values: {networkPolicy: {kubernetesPorts: ["https"]}}}
- names: explorer.ingress.tlsSecret
  use: '"my-name"'
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, tlsSecret: [{secretName: a}]}}}
# Wrong units:
- {names: trainers.storage, use: "10Gi", values: {trainers: {storage: 10GB}}}
- {names: validators.storage, use: "500Mi", values: {validators: {storage: 500m}}}
- {names: trainers.resources.requests.cpu, use: "500m", values: {trainers: {resources: {requests: {cpu: 500}}}}}
- {names: trainers.resources.limits.cpu, use: "2", values: {trainers: {resources: {limits: {cpu: 2 cores}}}}}
- {names: ledgers.resources.limits.memory, use: "1Gi", values: {ledgers: {resources: {limits: {memory: 1GB}}}}}
- {names: kafka.bundled.heap, use: "512m", values: {kafka: {bundled: {heap: 512MB}}}}
- {names: monitoring.bundled.prometheus.retention, use: "24h", values: {monitoring: {bundled: {prometheus: {retention: one day}}}}}
- {names: monitoring.podMonitor.interval, use: "15s", values: {monitoring: {podMonitor: {interval: 15}}}}
- {names: explorer.indexSize, use: "10Mi", values: {explorer: {indexSize: 10 MB}}}
- {names: chain.options, use: "60s", values: {chain: {options: [--period, 60 seconds]}}}
- {names: trainers.storage, use: "5Gi", values: {trainers: {storage: 5}}}
- {names: tracing.sampleRatio, use: "0.1", values: {tracing: {sampleRatio: 10%}}}
# Numbers out of range:
- {names: trainers.replicas, use: "0", values: {trainers: {replicas: -2}}}
- {names: ledgers.autoscaling.cpuPercent, use: "1", values: {ledgers: {autoscaling: {enabled: true, cpuPercent: 0}}}}
- {names: genesis.invitation.untilHeight, use: "1", values: {genesis: {invitation: {untilHeight: 0}}}}
- {names: data.shards, use: "1257", values: {data: {shards: 100000}}}
- {names: trainers.replicas, use: "1000", values: {trainers: {replicas: 1000000}}}
- {names: chain.options, use: "100%", values: {chain: {options: [--majority-ratio, 150%]}}}
- {names: chain.options, use: "1", values: {chain: {options: [--min-updates, "0"]}}}
- {names: validators.peers, use: "north:7000", values: {validators: {peers: ["north:99999"]}}}
- {names: kafka.bundled.storage, use: "256Mi", values: {kafka: {bundled: {storage: 1Mi}}}}
- {names: validators.storage, use: "128Mi", values: {validators: {storage: 10Mi}}}
- {names: redis.bundled.storage, use: "1Gi", values: {redis: {bundled: {storage: 100Mi}}}}
- names: redis.bundled.resources.limits.memory
  use: "64Mi"
  values: {redis: {bundled: {resources: {requests: {memory: 8Mi}, limits: {memory: 16Mi}}}}}
- names: trainers.resources.limits.memory
  use: "340Mi"
  values: {trainers: {resources: {requests: {memory: 32Mi}, limits: {memory: 64Mi}}}}
- {names: validators.resources.limits.memory, use: "3340Mi", values: {validators: {scorers: 16}}}
- {names: explorer.indexSize, use: "16Mi", values: {explorer: {indexSize: 1Ki}}}
# Contradictions:
- {names: ratio, use: "7:3", values: {nodes: 10, ratio: "0.7:0.3"}}
- {names: data.shards, use: "1257", values: {data: {shards: 2000}}}
- {names: kafka.external.trainer.existingSecret, values: {kafka: {mode: external, external: {address: "kafka:9093", security: sasl_ssl}}}}
- {names: networkPolicy.viewers, values: {explorer: {service: {type: LoadBalancer}}}}
- {names: networkPolicy.clients, values: {ledgers: {service: {type: NodePort}}}}
- {names: networkPolicy.monitoring, values: {monitoring: {podMonitor: {enabled: true}}}}
- {names: ledgers.autoscaling, values: {ledgers: {replicas: 10, autoscaling: {enabled: true, maxReplicas: 5}}}}
- {names: trainers.dataStorage, values: {chain: {task: mnist}, trainers: {dataStorage: 1Gi}, data: {shards: 1, existingClaim: sets}}}
- names: kafka.external.saslMechanism
  values: {kafka: {mode: external, external: {address: "kafka:9092", security: ssl, saslMechanism: PLAIN}}}
- {names: validators.replicas, values: {validators: {replicas: 0}}}
- {names: reconfiguration.live.validators, values: {reconfiguration: {live: {validators: 4}}}}
- names: redis.external.user
  values: {redis: {mode: external, external: {address: "r:6379", user: flobc, password: false, existingSecret: s}}}
- {names: chain.options, use: genesis.founders, values: {chain: {options: [--trainers, "7"]}}}
- {names: trainers.resources.limits, use: "1", values: {trainers: {resources: {limits: {nvidia.com/gpu: 0.5}}}}}
- {names: trainers.resources.requests, values: {trainers: {resources: {requests: {nvidia.com/gpu: 1}}}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: {nvidia.com/gpu: "1"}, requests: {nvidia.com/gpu: "2"}}}}}
# Names that Kubernetes refuses:
- {names: trainers.priorityClassName, use: high-priority, values: {trainers: {priorityClassName: High Priority}}}
- {names: kafka.bundled.storageClassName, use: fast-ssd, values: {kafka: {bundled: {storageClassName: Fast_SSD}}}}
- {names: redis.bundled.storageClassName, use: my-name, values: {redis: {bundled: {storageClassName: "-"}}}}
- {names: grpc.tls.trainer, use: a-b, values: {grpc: {tls: {trainer: a/b, validator: b, ledger: c, explorer: d}}}}
- {names: trainers.podLabels, use: research-development, values: {trainers: {podLabels: {team: research & development}}}}
- {names: trainers.podLabels, use: my-team, values: {trainers: {podLabels: {my team: a}}}}
- {names: trainers.nodeSelector, use: a-b, values: {trainers: {nodeSelector: {accelerator: "a b"}}}}
- {names: topologySpread.topologyKey, use: host-name, values: {topologySpread: {topologyKey: host name}}}
- {names: trainers.extraVolumes, use: my-volume, values: {trainers: {extraVolumes: [{name: My_Volume, emptyDir: {}}]}}}
- {names: trainers.extraVolumeMounts, values: {trainers: {extraVolumeMounts: [{name: missing, mountPath: /more}]}}}
- {names: trainers.extraVolumes, use: more-data, values: {trainers: {extraVolumes: [{name: data, emptyDir: {}}]}}}
- names: trainers.extraVolumeMounts
  use: "/more/data"
  values: {trainers: {extraVolumes: [{name: more, emptyDir: {}}], extraVolumeMounts: [{name: more, mountPath: /data}]}}
- names: trainers.extraVolumeMounts
  use: "/more"
  values: {trainers: {extraVolumes: [{name: more, emptyDir: {}}], extraVolumeMounts: [{name: more, mountPath: more}]}}
- {names: trainers.extraEnv, use: MY_VARIABLE, values: {trainers: {extraEnv: [{name: MY-VARIABLE, value: a}]}}}
- {names: ledgers.service.annotations, use: bad-key, values: {ledgers: {service: {annotations: {bad key: a}}}}}
- names: explorer.ingress.host
  use: chain.example.org
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, host: "chain.example.org:8443"}}}
- names: explorer.ingress.className
  use: nginx
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, className: Nginx}}}
- {names: trainers.tolerations, use: Equal, values: {trainers: {tolerations: [{key: gpu, operator: Equals, value: "yes"}]}}}
- {names: trainers.tolerations, use: NoSchedule, values: {trainers: {tolerations: [{key: gpu, effect: NoSchedul}]}}}
# What would fail only later, in a pod:
- {names: chain.options, use: ssp, values: {chain: {options: [--sync, sspp]}}}
- {names: chain.options, use: int8, values: {chain: {options: [--codec=int4]}}}
- {names: chain.options, use: float32, values: {chain: {options: [--codec]}}}
- {names: chain.options, use: '["--sync","ssp"]', values: {chain: {options: ["--sync ssp"]}}}
- {names: chain.options, use: "--sync", values: {chain: {options: [sync=ssp]}}}
- {names: chain.options, use: set rounds, values: {chain: {options: [--rounds, "10"]}}}
- {names: chain.options, use: "--rounds", values: {chain: {options: [--dp-epsilon, "8"]}}}
- {names: chain.task, use: data.existingClaim, values: {chain: {task: "data:patients.csv?label=outcome"}}}
- {names: chain.task, use: cnn, values: {chain: {task: "digits:cnnn"}}}
- {names: chain.task, values: {chain: {task: "hospital.tasks:scans"}}}
- {names: chain.task, use: digits, values: {chain: {task: cifar10}}}
- {names: data.sharding, use: iid, values: {data: {sharding: random}}}
- {names: data.sharding, use: partition_by, values: {data: {sharding: groups}}}
- {names: kafka.bundled.image, use: "apache/kafka:4.1.1", values: {kafka: {bundled: {image: "bitnami/kafka:3.9.0"}}}}
- {names: tracing.endpoint, use: "http://collector.monitoring:4317", values: {tracing: {endpoint: "grpc://collector:4317"}}}
- {names: image.registry, use: registry.example.org/flobc, values: {image: {registry: "registry.example.org/flobc:1.0"}}}
- {names: image.references.trainer, use: "trainer:VERSION", values: {image: {references: {trainer: trainer}}}}
- {names: genesis.admission, use: allowlist, values: {genesis: {admission: allow}}}
- {names: scaling, use: helm, values: {scaling: hpa}}
- {names: logLevel, use: DEBUG, values: {logLevel: debug}}
# More, of all kinds:
- {names: explorer.ingress.annotation, use: annotations, values: {explorer: {ingress: {annotation: {a: b}}}}}
- {names: serviceAccount, values: {serviceAccount: {create: false}}}
- {names: kafka.replicas, values: {kafka: {replicas: 3}}}
- {names: redis.enabled, use: bundled, values: {redis: {enabled: false}}}
- {names: monitoring.enabled, use: bundled, values: {monitoring: {enabled: true}}}
- {names: monitoring.bundled, use: monitoring.bundled.enabled, values: {monitoring: {bundled: true}}}
- {names: genesis.invitation, use: genesis.invitation.existingSecret, values: {genesis: {invitation: false}}}
- {names: explorer, use: explorer.replicas, values: {explorer: false}}
- {names: trainers.resources, values: {trainers: {resources: {cpu: 1, memory: 2Gi}}}}
- {names: trainers.resources.limits, use: "2Gi", values: {trainers: {resources: {limits: {memory: 2gb}}}}}
- {names: trainers.resources.limits, use: trainers.resources.limits.memory, values: {trainers: {resources: {limits: 2Gi}}}}
- {names: trainers.resources.requests.memory, values: {trainers: {resources: {requests: {memory: 2Ti}, limits: {memory: 1Gi}}}}}
- {names: ratio, use: "7:3", values: {nodes: 10, ratio: 7}}
- {names: ratio, use: "7:3", values: {nodes: 10, ratio: "7/3"}}
- {names: nodes, use: "7", values: {nodes: 7.5, ratio: "1:1"}}
- {names: validators.replicas, use: "4", values: {validators: {replicas: 4.5}}}
- {names: validators.scorers, use: "1", values: {validators: {scorers: 0.5}}}
- {names: genesis.founders, use: "1", values: {genesis: {founders: all}}}
- {names: genesis.invitation.maxJoins, use: "10000", values: {genesis: {invitation: {maxJoins: unlimited}}}}
- {names: image.pullPolicy, use: Always, values: {image: {pullPolicy: always}}}
- {names: image.tag, use: "0.1.0", values: {image: {tag: "v 1"}}}
- {names: image.tag, use: "0.1.0", values: {image: {tag: "flobc-trainer:0.1.0"}}}
- {names: image.pullSecrets, use: '"my-name"', values: {image: {pullSecrets: [{name: regcred}]}}}
- {names: image.registry, use: registry.example/x, values: {image: {registry: "docker://registry.example/x"}}}
- {names: image.registry, use: registry.example/team, values: {image: {registry: "Registry.Example/Team"}}}
- {names: kafka.external.address, use: "kafka:9092", values: {kafka: {mode: external, external: {address: "kafka-1:9092 kafka-2:9092"}}}}
- {names: kafka.external.address, use: '"kafka:9092"', values: {kafka: {mode: external, external: {address: ["a:9092", "b:9092"]}}}}
- {names: kafka.external.security, use: sasl_ssl, values: {kafka: {mode: external, external: {address: "a:9092", security: SASL_SSL}}}}
- names: kafka.external.saslMechanism
  use: SCRAM-SHA-512
  values: {kafka: {mode: external, external: {address: "a:9092", security: sasl_ssl, saslMechanism: SCRAM-SHA512}}}
- {names: kafka.mode, values: {kafka: {external: {address: "a:9092"}}}}
- {names: redis.external.address, use: "redis:6379", values: {redis: {mode: external, external: {address: "redis://user:pw@redis:6379"}}}}
- {names: redis.mode, use: bundled, values: {redis: {mode: none}}}
- {names: tracing.endpoint, use: "http://collector:4317", values: {tracing: {endpoint: "http://collector:4317/v1/traces"}}}
- {names: tracing.sampleRatio, use: "0", values: {tracing: {sampleRatio: -0.1}}}
- {names: topologySpread.whenUnsatisfiable, use: ScheduleAnyway, values: {topologySpread: {whenUnsatisfiable: Ignore}}}
- {names: podDisruptionBudgets, use: enabled, values: {podDisruptionBudgets: {minAvailable: 2}}}
- {names: networkPolicy.peers, use: "10.0.0.1/32", values: {networkPolicy: {peers: [{ipBlock: {cidr: 10.0.0.1}}]}}}
- {names: networkPolicy.clients, use: "networkPolicy.clients[0].ipBlock", values: {networkPolicy: {clients: [10.0.0.0/8]}}}
- {names: networkPolicy.kubernetesPorts, use: "[6443]", values: {networkPolicy: {kubernetesPorts: 6443}}}
- names: trainers.affinity
  use: requiredDuringSchedulingIgnoredDuringExecution
  values: {trainers: {affinity: {podAntiAffinity: {requiredDuringScheduling: []}}}}
- {names: trainers.affinity, use: trainers.affinity.nodeAffinity, values: {trainers: {affinity: [podAntiAffinity]}}}
- {names: trainers.nodeSelector, use: '{"gpu":"true"}', values: {trainers: {nodeSelector: "gpu=true"}}}
- names: trainers.tolerations
  use: '[{"key":"gpu","operator":"Exists"}]'
  values: {trainers: {tolerations: {key: gpu, operator: Exists}}}
- {names: trainers.tolerations, values: {trainers: {tolerations: [{key: gpu, operator: Exists, value: "yes"}]}}}
- names: trainers.extraEnv
  use: '[{"name":"HTTPS_PROXY","value":"http://p:3128"}]'
  values: {trainers: {extraEnv: {HTTPS_PROXY: "http://p:3128"}}}
- {names: trainers.extraEnv, use: "trainers.extraEnv[0].name", values: {trainers: {extraEnv: [HTTPS_PROXY=a]}}}
- {names: trainers.extraEnv, values: {trainers: {extraEnv: [{name: A, value: b, valueFrom: {secretKeyRef: {name: x, key: y}}}]}}}
- {names: trainers.extraEnv, values: {trainers: {extraEnv: [{name: A, value: b}, {name: A, value: c}]}}}
- {names: trainers.extraEnv, use: secretKeyRef, values: {trainers: {extraEnv: [{name: A, valueFrom: {secretKeyref: {name: x, key: y}}}]}}}
- {names: trainers.storage, values: {trainers: {storage: null}}}
- {names: trainers.storage, use: '"1Gi"', values: {trainers: {storage: ""}}}
- {names: validators.storage, use: '"2Gi"', values: {validators: {storage: ""}}}
- {names: kafka.bundled.image, use: '"apache/kafka:4.1.1"', values: {kafka: {bundled: {image: ""}}}}
- {names: redis.bundled.image, use: '"redis:8.2.2"', values: {redis: {bundled: {image: ""}}}}
- {names: kafka.bundled.heap, use: "512m", values: {kafka: {bundled: {heap: 512}}}}
- {names: kafka.bundled.heap, use: "512m", values: {kafka: {bundled: {heap: 16m}}}}
- names: explorer.ingress.host
  use: chain.example.org
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, host: "chain_example.org"}}}
- {names: explorer.ingress.host, values: {explorer: {ingress: {host: "chain.example.org"}}}}
- {names: explorer.service.type, use: LoadBalancer, values: {explorer: {service: {type: loadbalancer}}}}
- {names: ledgers.autoscaling, use: ledgers.autoscaling.cpuPercent, values: {ledgers: {autoscaling: true}}}
- {names: ledgers.autoscaling.minReplicas, use: "1", values: {ledgers: {autoscaling: {enabled: true, minReplicas: 0}}}}
- {names: data.sharding, use: "dirichlet:0.5", values: {data: {sharding: "dirichlet"}}}
- {names: data.sharding, use: "dirichlet:0.5", values: {data: {sharding: "dirichlet:-1"}}}
- {names: data.shards, use: "10", values: {data: {shards: "10"}}}
- {names: data.shards, use: "1", values: {trainers: {replicas: 3}, data: {shards: 0}}}
- {names: chain.task, use: parameters, values: {chain: {task: "synthetic:parameter=100"}}}
- {names: chain.task, use: "parameters=100", values: {chain: {task: "synthetic:parameters=many"}}}
- {names: chain.task, use: mnist, values: {chain: {task: "mnist/cnn"}}}
- {names: chain.seed, use: "0", values: {chain: {seed: random}}}
- {names: chain.options, use: '["--sync","ssp"]', values: {chain: {options: "--sync ssp"}}}
- {names: chain.options, use: '["--sync","ssp"]', values: {chain: {options: {sync: ssp}}}}
- {names: chain.options, values: {chain: {options: [--epochs, "2", --steps, "10"]}}}
- {names: chain.options, use: "0.001s", values: {chain: {options: [--period, "0s"]}}}
- {names: chain.options, use: "1", values: {chain: {options: [--learning-rate, fast]}}}
- {names: chain.options, values: {chain: {options: [--sync, ssp, --sync, bsp]}}}
- {names: chain.options, use: '["--sync","ssp"]', values: {chain: {options: [ssp]}}}
- {names: chain.options, use: median, values: {chain: {options: [--aggregator, mean]}}}
- {names: monitoring.bundled.prometheus.retention, use: "24h", values: {monitoring: {bundled: {prometheus: {retention: 24}}}}}
- {names: monitoring.podMonitor.labels, use: '{"example.org/name":"value"}', values: {monitoring: {podMonitor: {labels: [release]}}}}
- {names: fullnameOverride, use: fed, values: {fullnameOverride: 7fed}}
- {names: reconfiguration.live.generation, use: "2", values: {reconfiguration: {live: {generation: two}}}}
- {names: grpc.tls, use: grpc.tls.explorer, values: {grpc: {tls: true}}}
- {names: grpc.tls.ledger, values: {grpc: {tls: {trainer: a, validator: b}}}}
- {names: trainers.runtimeClassName, use: nvidia, values: {trainers: {runtimeClassName: NVIDIA}}}
- names: genesis.resources.limits.memory
  use: "340Mi"
  values: {genesis: {resources: {limits: {memory: 64Mi}, requests: {memory: 64Mi}}}}
- names: kafka.bundled.resources.limits.memory
  values: {kafka: {bundled: {resources: {requests: {memory: 64Mi}, limits: {memory: 128Mi}}}}}
- {names: image.references, use: validator, values: {image: {references: {validators: "x/y:1"}}}}
# More, of all kinds:
- {names: image.pullpolicy, use: pullPolicy, values: {image: {pullpolicy: Always}}}
- {names: trainers.resource, use: resources, values: {trainers: {resource: {limits: {memory: 2Gi}}}}}
- {names: kafka.external.addresses, use: address, values: {kafka: {mode: external, external: {addresses: "a:9092"}}}}
- {names: genesis.invitation.maxjoins, use: maxJoins, values: {genesis: {invitation: {maxjoins: 3}}}}
- {names: monitoring.bundled.grafana.password, values: {monitoring: {bundled: {grafana: {password: x}}}}}
- {names: validators.replicas, use: "4", values: {validators: {replicas: "four"}}}
- {names: validators.replicas, use: "100", values: {validators: {replicas: 1000}}}
- {names: trainers.perPod, use: "2", values: {trainers: {perPod: 2.5}}}
- {names: trainers.firstIndex, use: "0", values: {trainers: {firstIndex: -1}}}
- {names: data.shards, use: "2", values: {data: {shards: 2.5}}}
- {names: data.existingClaim, use: my-claim, values: {data: {existingClaim: "my claim"}}}
- {names: image.pullSecrets, use: '["regcred"]', values: {image: {pullSecrets: "regcred"}}}
- {names: ledgers.service.type, use: NodePort, values: {ledgers: {service: {type: Nodeport}}}}
- {names: explorer.replicas, use: "1", values: {explorer: {replicas: -1}}}
- {names: redis.bundled.storage, use: "5Gi", values: {redis: {bundled: {storage: 5G i}}}}
- {names: kafka.bundled.storage, use: "100Gi", values: {kafka: {bundled: {storage: 100}}}}
- {names: kafka.bundled.heap, use: "512m", values: {kafka: {bundled: {heap: 1.5g}}}}
- {names: validators.resources.requests.cpu, use: "2", values: {validators: {resources: {requests: {cpu: 2 000m}}}}}
- {names: validators.resources.limits.cpu, values: {validators: {resources: {limits: {cpu: 50m}}}}}
- {names: validators.resources.limits.memory, use: "1024Mi", values: {validators: {resources: {limits: {memory: 1024}}}}}
- names: validators.resources.limits.memory
  use: "340Mi"
  values: {validators: {resources: {limits: {memory: 100Mi}, requests: {memory: 50Mi}}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: {gpus: 1}}}}}
- {names: trainers.resources.limits, use: "1", values: {trainers: {resources: {limits: {nvidia.com/gpu: one}}}}}
- {names: chain.options, use: bsp, values: {chain: {options: ["--sync=asynchronous"]}}}
- {names: chain.options, use: "--sync", values: {chain: {options: ["-sync", "ssp"]}}}
- {names: chain.options, use: "1min", values: {chain: {options: ["--period", "1m"]}}}
- {names: chain.options, use: none, values: {chain: {options: ["--trust", "yes"]}}}
- {names: chain.options, use: "1", values: {chain: {options: ["--quota=0"]}}}
- {names: chain.options, values: {chain: {options: ["--seed", "3"]}}}
- {names: chain.options, use: float32, values: {chain: {options: ["--codec", "gzip"]}}}
- {names: chain.task, use: digits, values: {chain: {task: Digits}}}
- {names: chain.task, values: {chain: {task: "my_task.py:task"}}}
- {names: chain.task, use: fashion-mnist, values: {chain: {task: "fashionmnist"}}}
- {names: genesis.admission, use: invite, values: {genesis: {admission: closed}}}
- {names: genesis.create, use: "true", values: {genesis: {create: "true"}}}
- {names: genesis.existingConfigMap, use: chain-1, values: {genesis: {create: false, existingConfigMap: "Chain 1"}}}
- {names: nodes, values: {nodes: 10, ratio: "3:4"}}
- {names: nodes, use: "1", values: {nodes: 0, ratio: "7:3"}}
- {names: scaling, use: helm, values: {scaling: auto}}
- {names: trainers.extraVolumes, use: '[{"emptyDir":{},"name":"sets"}]', values: {trainers: {extraVolumes: {sets: {emptyDir: {}}}}}}
- names: trainers.extraVolumeMounts
  use: sets
  values: {trainers: {extraVolumes: [{name: sets, emptyDir: {}}], extraVolumeMounts: [{name: set, mountPath: /sets}]}}
- names: trainers.extraVolumeMounts
  use: mountPath
  values: {trainers: {extraVolumes: [{name: sets, emptyDir: {}}], extraVolumeMounts: [{name: sets, path: /sets}]}}
- {names: ledgers.podAnnotations, use: '"5"', values: {ledgers: {podAnnotations: {example.org/a: 5}}}}
- {names: ledgers.podLabels, use: a, values: {ledgers: {podLabels: {"-a": b}}}}
- names: ledgers.podLabels
  use: value
  values: {ledgers: {podLabels: {a: this-label-value-is-much-longer-than-the-sixty-three-characters-allowed}}}
- {names: ledgers.external, use: "north:7000", values: {ledgers: {external: ["north"]}}}
- {names: ledgers.external, use: '["north:7000"]', values: {ledgers: {external: ["north:7000", "north:7000"]}}}
- {names: validators.peers, use: "north:7000", values: {validators: {peers: ["https://north:7000"]}}}
- {names: grpc.tls.explorer, use: d.crt-e, values: {grpc: {tls: {trainer: a, validator: b, ledger: c, explorer: "d.crt/e"}}}}
- names: redis.external.clientCertificate
  values: {redis: {mode: external, external: {address: "r:1", clientCertificate: true, existingSecret: s}}}
- {names: networkPolicy.enabled, values: {networkPolicy: {enabled: null}}}
- {names: networkPolicy.kubernetesPorts, use: "65535", values: {networkPolicy: {kubernetesPorts: [70000]}}}
- {names: tracing.endpoint, use: "http://collector:4317", values: {tracing: {endpoint: collector}}}
- {names: topologySpread.topologyKey, use: example.org/name, values: {topologySpread: {topologyKey: ""}}}
- names: monitoring.podMonitor.interval
  use: "15s"
  values: {networkPolicy: {enabled: false}, monitoring: {podMonitor: {enabled: true, interval: 0s}}}
- {names: monitoring.dashboards.labels, use: '"1"', values: {monitoring: {dashboards: {labels: {grafana_dashboard: 1}}}}}
- names: monitoring.bundled.prometheus.image
  use: "prom/prometheus:VERSION"
  values: {monitoring: {bundled: {prometheus: {image: prom/prometheus}}}}
- {names: development, use: "true", values: {development: "yes"}}
- {names: fullnameOverride, use: flobc-prod, values: {fullnameOverride: "flobc.prod"}}
- {names: trainers.dataStorage, values: {chain: {task: mnist}}}
- {names: explorer.ingress.className, values: {explorer: {ingress: {className: "nginx"}}}}
- {names: explorer.ingress.tlsSecret, values: {explorer: {ingress: {tlsSecret: "cert"}}}}
- names: kafka.external.trainer.user
  values:
    kafka:
      mode: external
      external:
        address: a:9093
        security: sasl_ssl
        trainer: {user: '', existingSecret: a}
        validator: {existingSecret: b}
        ledger: {existingSecret: c}
- names: kafka.external.trainer.passwordKey
  use: pass-word
  values:
    kafka:
      mode: external
      external:
        address: a:9093
        security: sasl_ssl
        trainer: {passwordKey: pass word, existingSecret: a}
        validator: {existingSecret: b}
        ledger: {existingSecret: c}
- {names: redis.external.existingSecret, values: {redis: {mode: external, external: {address: "r:6379", password: true, user: a}}}}
- {names: reconfiguration.autoApprove, use: "true", values: {reconfiguration: {autoApprove: 1}}}
- {names: trainers.nodeSelector, use: '{"example.org/name":"value"}', values: {trainers: {nodeSelector: [gpu]}}}
- {names: trainers.tolerations, use: "trainers.tolerations[0].effect", values: {trainers: {tolerations: ["gpu"]}}}
- {names: trainers.tolerations, use: "5", values: {trainers: {tolerations: [{key: gpu, tolerationSeconds: 5m}]}}}
- {names: trainers.priorityClassName, use: '"1000"', values: {trainers: {priorityClassName: 1000}}}
- {names: validators.keepPayloads, use: "true", values: {validators: {keepPayloads: 1}}}
- {names: kafka.keepUpdates, use: "false", values: {kafka: {keepUpdates: forever}}}
- {names: ledgers.autoscaling.maxReplicas, values: {ledgers: {autoscaling: {enabled: true, minReplicas: 3, maxReplicas: 2}}}}
- {names: chain.seed, use: "9007199254740992", values: {chain: {seed: 99999999999999999999}}}
