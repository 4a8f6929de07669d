# Mistakes of operators, each with what the message must name, and under `use` a valid value that it must offer.
# Misspelt keys:
- {names: validator, values: {validator: {replicas: 4}}}
- {names: image.repository, values: {image: {repository: registry.example.org/flobc}}}
- {names: image.pullSecret, values: {image: {pullSecret: regcred}}}
- {names: ledgers.replica, values: {ledgers: {replica: 2}}}
- {names: explorer.ingress.hostname, values: {explorer: {ingress: {hostname: chain.example.org}}}}
- {names: kafka.external.bootstrapServers, values: {kafka: {mode: external, external: {bootstrapServers: "kafka:9092"}}}}
- {names: redis.external.host, values: {redis: {mode: external, external: {host: redis}}}}
- {names: monitoring.podmonitor, values: {monitoring: {podmonitor: {enabled: true}}}}
- {names: trainers.nodeselector, values: {trainers: {nodeselector: {gpu: "true"}}}}
- {names: persistence, values: {persistence: {enabled: true}}}
- {names: replicaCount, values: {replicaCount: 3}}
- {names: grpc.tls.trainers, values: {grpc: {tls: {trainers: cert}}}}
- {names: networkPolicy.viewers, values: {networkPolicy: {viewers: [{podSelectors: {}}]}}}
- {names: trainers.extraEnv, use: FLOBC_DEVICE, values: {trainers: {extraEnv: [{name: FLOBC_DEVISE, value: cuda}]}}}
- {names: chain.options, use: "--sync", values: {chain: {options: [--synk, ssp]}}}
- {names: tracker.to, use: mlflow, values: {tracker: {to: [mlflw]}}}
- {names: tracker.image, values: {tracker: {to: [wandb]}}}
- {names: MLFLOW_TRACKING_URI, values: {tracker: {to: [mlflow], image: "mine:1"}}}
- {names: patience, values: {monitor: accuracy}}
# Wrong types:
- {names: trainers.replicas, values: {trainers: {replicas: three}}}
- {names: chain.seed, values: {chain: {seed: 1.5}}}
- {names: explorer.enabled, values: {explorer: {enabled: "false"}}}
- {names: image.tag, values: {image: {tag: 1.2}}}
- {names: trainers.podLabels, values: {trainers: {podLabels: {team: 7}}}}
- {names: trainers.podAnnotations, values: {trainers: {podAnnotations: {prometheus.io/scrape: true}}}}
- {names: trainers.nodeSelector, values: {trainers: {nodeSelector: {gpu: true}}}}
- {names: trainers.extraEnv, values: {trainers: {extraEnv: [{name: WORKERS, value: 4}]}}}
- {names: ledgers.external, values: {ledgers: {external: "north:7000"}}}
- {names: trainers, values: {trainers: 7}}
- {names: chain.options, values: {chain: {options: [--max-updates-per-round, 3]}}}
- {names: networkPolicy.kubernetesPorts, values: {networkPolicy: {kubernetesPorts: ["https"]}}}
- names: explorer.ingress.tlsSecret
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, tlsSecret: [{secretName: a}]}}}
# Wrong units:
- {names: trainers.storage, values: {trainers: {storage: 10GB}}}
- {names: validators.storage, values: {validators: {storage: 500m}}}
- {names: trainers.resources.requests.cpu, values: {trainers: {resources: {requests: {cpu: 500}}}}}
- {names: trainers.resources.limits.cpu, values: {trainers: {resources: {limits: {cpu: 2 cores}}}}}
- {names: ledgers.resources.limits.memory, values: {ledgers: {resources: {limits: {memory: 1GB}}}}}
- {names: kafka.bundled.heap, values: {kafka: {bundled: {heap: 512MB}}}}
- {names: monitoring.bundled.prometheus.retention, values: {monitoring: {bundled: {prometheus: {retention: one day}}}}}
- {names: monitoring.podMonitor.interval, values: {monitoring: {podMonitor: {interval: 15}}}}
- {names: explorer.indexSize, values: {explorer: {indexSize: 10 MB}}}
- {names: trainers.storage, values: {trainers: {storage: 5}}}
- {names: tracing.sampleRatio, values: {tracing: {sampleRatio: 10%}}}
# Numbers out of range:
- {names: trainers.replicas, values: {trainers: {replicas: -2}}}
- {names: ledgers.autoscaling.cpuPercent, values: {ledgers: {autoscaling: {enabled: true, cpuPercent: 0}}}}
- {names: genesis.invitation.untilHeight, values: {genesis: {invitation: {untilHeight: 0}}}}
- {names: trainers.replicas, values: {trainers: {replicas: 1000000}}}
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
- {names: ratio, values: {nodes: 10, ratio: "0.7:0.3"}}
- {names: kafka.external.trainer.existingSecret, values: {kafka: {mode: external, external: {address: "kafka:9093", security: sasl_ssl}}}}
- {names: networkPolicy.viewers, values: {explorer: {service: {type: LoadBalancer}}}}
- {names: networkPolicy.clients, values: {ledgers: {service: {type: NodePort}}}}
- {names: networkPolicy.monitoring, values: {monitoring: {podMonitor: {enabled: true}}}}
- {names: ledgers.autoscaling, values: {ledgers: {replicas: 10, autoscaling: {enabled: true, maxReplicas: 5}}}}
- {names: trainers.dataStorage, values: {chain: {task: mnist}, trainers: {dataStorage: 1Gi}, data: {shards: 1, existingClaim: sets}}}
- names: kafka.external.saslMechanism
  values: {kafka: {mode: external, external: {address: "kafka:9092", security: ssl, saslMechanism: PLAIN}}}
- {names: validators.replicas, values: {validators: {replicas: 0}}}
- names: redis.external.user
  values: {redis: {mode: external, external: {address: "r:6379", user: flobc, password: false, existingSecret: s}}}
- {names: chain.options, values: {chain: {options: [--trainers, "7"]}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: {nvidia.com/gpu: 0.5}}}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: {nvidia.com/gpu: "1"}, requests: {nvidia.com/gpu: "2"}}}}}
# Names that Kubernetes refuses:
- {names: trainers.priorityClassName, values: {trainers: {priorityClassName: High Priority}}}
- {names: kafka.bundled.storageClassName, values: {kafka: {bundled: {storageClassName: Fast_SSD}}}}
- {names: redis.bundled.storageClassName, values: {redis: {bundled: {storageClassName: "-"}}}}
- {names: grpc.tls.trainer, values: {grpc: {tls: {trainer: a/b, validator: b, ledger: c, explorer: d}}}}
- {names: trainers.podLabels, values: {trainers: {podLabels: {team: research & development}}}}
- {names: trainers.podLabels, values: {trainers: {podLabels: {my team: a}}}}
- {names: trainers.nodeSelector, values: {trainers: {nodeSelector: {accelerator: "a b"}}}}
- {names: topologySpread.topologyKey, values: {topologySpread: {topologyKey: host name}}}
- {names: trainers.extraVolumes, values: {trainers: {extraVolumes: [{name: My_Volume, emptyDir: {}}]}}}
- {names: trainers.extraVolumeMounts, values: {trainers: {extraVolumeMounts: [{name: missing, mountPath: /more}]}}}
- {names: trainers.extraVolumes, use: more-data, values: {trainers: {extraVolumes: [{name: data, emptyDir: {}}]}}}
- names: trainers.extraVolumeMounts
  use: "/more/data"
  values: {trainers: {extraVolumes: [{name: more, emptyDir: {}}], extraVolumeMounts: [{name: more, mountPath: /data}]}}
- names: trainers.extraVolumeMounts
  values: {trainers: {extraVolumes: [{name: more, emptyDir: {}}], extraVolumeMounts: [{name: more, mountPath: more}]}}
- {names: trainers.extraEnv, values: {trainers: {extraEnv: [{name: MY-VARIABLE, value: a}]}}}
- {names: ledgers.service.annotations, values: {ledgers: {service: {annotations: {bad key: a}}}}}
- names: explorer.ingress.host
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, host: "chain.example.org:8443"}}}
- names: explorer.ingress.className
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, className: Nginx}}}
- {names: trainers.tolerations, use: Equal, values: {trainers: {tolerations: [{key: gpu, operator: Equals, value: "yes"}]}}}
- {names: trainers.tolerations, use: NoSchedule, values: {trainers: {tolerations: [{key: gpu, effect: NoSchedul}]}}}
# What would fail only later, in a pod:
- {names: chain.options, values: {chain: {options: ["--sync ssp"]}}}
- {names: chain.task, use: data.existingClaim, values: {chain: {task: "data:patients.csv?label=outcome"}}}
- {names: chain.task, values: {chain: {task: "digits:cnnn"}}}
- {names: chain.task, values: {chain: {task: "digits:site=4"}}}
- {names: chain.task, values: {chain: {task: "hospital.tasks:scans"}}}
- {names: chain.task, use: digits, values: {chain: {task: cifar10}}}
- {names: data.partition, values: {data: {partition: random}}}
- {names: kafka.bundled.image, use: "apache/kafka:4.4.0", values: {kafka: {bundled: {image: "bitnami/kafka:3.9.0"}}}}
- {names: tracing.endpoint, values: {tracing: {endpoint: "grpc://collector:4317"}}}
- {names: image.registry, values: {image: {registry: "registry.example.org/flobc:1.0"}}}
- {names: image.references.trainer, values: {image: {references: {trainer: trainer}}}}
- {names: genesis.admission, use: allowlist, values: {genesis: {admission: allow}}}
- {names: scaling, use: helm, values: {scaling: hpa}}
- {names: logLevel, use: DEBUG, values: {logLevel: debug}}
# More, of all kinds:
- {names: explorer.ingress.annotation, values: {explorer: {ingress: {annotation: {a: b}}}}}
- {names: serviceAccount, values: {serviceAccount: {create: false}}}
- {names: kafka.replicas, values: {kafka: {replicas: 3}}}
- {names: redis.enabled, values: {redis: {enabled: false}}}
- {names: monitoring.enabled, values: {monitoring: {enabled: true}}}
- {names: monitoring.bundled, values: {monitoring: {bundled: true}}}
- {names: genesis.invitation, values: {genesis: {invitation: false}}}
- {names: explorer, values: {explorer: false}}
- {names: trainers.resources, values: {trainers: {resources: {cpu: 1, memory: 2Gi}}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: {memory: 2gb}}}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: 2Gi}}}}
- {names: trainers.resources.requests.memory, values: {trainers: {resources: {requests: {memory: 2Ti}, limits: {memory: 1Gi}}}}}
- {names: ratio, values: {nodes: 10, ratio: 7}}
- {names: ratio, values: {nodes: 10, ratio: "7/3"}}
- {names: nodes, values: {nodes: 7.5, ratio: "1:1"}}
- {names: validators.replicas, values: {validators: {replicas: 4.5}}}
- {names: validators.scorers, values: {validators: {scorers: 0.5}}}
- {names: genesis.founders, values: {genesis: {founders: all}}}
- {names: genesis.invitation.maxJoins, values: {genesis: {invitation: {maxJoins: unlimited}}}}
- {names: image.pullPolicy, use: Always, values: {image: {pullPolicy: always}}}
- {names: image.tag, values: {image: {tag: "v 1"}}}
- {names: image.tag, values: {image: {tag: "flobc-trainer:0.1.0"}}}
- {names: image.pullSecrets, values: {image: {pullSecrets: [{name: regcred}]}}}
- {names: image.registry, values: {image: {registry: "docker://registry.example/x"}}}
- {names: image.registry, values: {image: {registry: "Registry.Example/Team"}}}
- {names: kafka.external.address, values: {kafka: {mode: external, external: {address: "kafka-1:9092 kafka-2:9092"}}}}
- {names: kafka.external.address, values: {kafka: {mode: external, external: {address: ["a:9092", "b:9092"]}}}}
- {names: kafka.external.security, use: sasl_ssl, values: {kafka: {mode: external, external: {address: "a:9092", security: SASL_SSL}}}}
- names: kafka.external.saslMechanism
  use: SCRAM-SHA-512
  values: {kafka: {mode: external, external: {address: "a:9092", security: sasl_ssl, saslMechanism: SCRAM-SHA512}}}
- {names: kafka.mode, values: {kafka: {external: {address: "a:9092"}}}}
- {names: redis.external.address, values: {redis: {mode: external, external: {address: "redis://user:pw@redis:6379"}}}}
- {names: redis.mode, use: bundled, values: {redis: {mode: none}}}
- {names: tracing.endpoint, values: {tracing: {endpoint: "http://collector:4317/v1/traces"}}}
- {names: tracing.sampleRatio, values: {tracing: {sampleRatio: -0.1}}}
- {names: topologySpread.whenUnsatisfiable, use: ScheduleAnyway, values: {topologySpread: {whenUnsatisfiable: Ignore}}}
- {names: podDisruptionBudgets, values: {podDisruptionBudgets: {minAvailable: 2}}}
- {names: networkPolicy.peers, values: {networkPolicy: {peers: [{ipBlock: {cidr: 10.0.0.1}}]}}}
- {names: networkPolicy.clients, values: {networkPolicy: {clients: [10.0.0.0/8]}}}
- {names: networkPolicy.kubernetesPorts, values: {networkPolicy: {kubernetesPorts: 6443}}}
- {names: trainers.affinity, values: {trainers: {affinity: [podAntiAffinity]}}}
- {names: trainers.nodeSelector, values: {trainers: {nodeSelector: "gpu=true"}}}
- names: trainers.tolerations
  values: {trainers: {tolerations: {key: gpu, operator: Exists}}}
- names: trainers.extraEnv
  values: {trainers: {extraEnv: {HTTPS_PROXY: "http://p:3128"}}}
- {names: trainers.extraEnv, values: {trainers: {extraEnv: [HTTPS_PROXY=a]}}}
- {names: trainers.storage, values: {trainers: {storage: null}}}
- {names: trainers.storage, values: {trainers: {storage: ""}}}
- {names: validators.storage, values: {validators: {storage: ""}}}
- {names: kafka.bundled.image, values: {kafka: {bundled: {image: ""}}}}
- {names: redis.bundled.image, values: {redis: {bundled: {image: ""}}}}
- {names: kafka.bundled.heap, values: {kafka: {bundled: {heap: 512}}}}
- {names: kafka.bundled.heap, values: {kafka: {bundled: {heap: 16m}}}}
- names: explorer.ingress.host
  values: {networkPolicy: {enabled: false}, explorer: {ingress: {enabled: true, host: "chain_example.org"}}}
- {names: explorer.ingress.host, values: {explorer: {ingress: {host: "chain.example.org"}}}}
- {names: explorer.service.type, use: LoadBalancer, values: {explorer: {service: {type: loadbalancer}}}}
- {names: ledgers.autoscaling, values: {ledgers: {autoscaling: true}}}
- {names: ledgers.autoscaling.minReplicas, values: {ledgers: {autoscaling: {enabled: true, minReplicas: 0}}}}
- {names: data.partition, values: {data: {partition: "dirichlet"}}}
- {names: data.partition, values: {data: {partition: "dirichlet:-1"}}}
- {names: data.shards, values: {data: {shards: "10"}}}
- {names: data.shards, values: {trainers: {replicas: 3}, data: {shards: 0}}}
- {names: chain.task, values: {chain: {task: "synthetic:parameter=100"}}}
- {names: chain.task, values: {chain: {task: "synthetic:parameters=many"}}}
- {names: chain.task, use: mnist, values: {chain: {task: "mnist/cnn"}}}
- {names: chain.seed, values: {chain: {seed: random}}}
- {names: chain.options, values: {chain: {options: "--sync ssp"}}}
- {names: chain.options, values: {chain: {options: {sync: ssp}}}}
- {names: chain.options, values: {chain: {options: [--sync, ssp, --sync, bsp]}}}
- {names: monitoring.bundled.prometheus.retention, values: {monitoring: {bundled: {prometheus: {retention: 24}}}}}
- {names: monitoring.podMonitor.labels, values: {monitoring: {podMonitor: {labels: [release]}}}}
- {names: fullnameOverride, values: {fullnameOverride: 7fed}}
- {names: grpc.tls, values: {grpc: {tls: true}}}
- {names: grpc.tls.ledger, values: {grpc: {tls: {trainer: a, validator: b}}}}
- {names: trainers.runtimeClassName, values: {trainers: {runtimeClassName: NVIDIA}}}
- names: genesis.resources.limits.memory
  use: "412Mi"
  values: {genesis: {resources: {limits: {memory: 64Mi}, requests: {memory: 64Mi}}}}
- names: kafka.bundled.resources.limits.memory
  values: {kafka: {bundled: {resources: {requests: {memory: 64Mi}, limits: {memory: 128Mi}}}}}
- {names: image.references, values: {image: {references: {validators: "x/y:1"}}}}
# More, of all kinds:
- {names: image.pullpolicy, values: {image: {pullpolicy: Always}}}
- {names: trainers.resource, values: {trainers: {resource: {limits: {memory: 2Gi}}}}}
- {names: kafka.external.addresses, values: {kafka: {mode: external, external: {addresses: "a:9092"}}}}
- {names: genesis.invitation.maxjoins, values: {genesis: {invitation: {maxjoins: 3}}}}
- {names: monitoring.bundled.grafana.password, values: {monitoring: {bundled: {grafana: {password: x}}}}}
- {names: validators.replicas, values: {validators: {replicas: "four"}}}
- {names: validators.replicas, values: {validators: {replicas: 1000}}}
- {names: trainers.perPod, values: {trainers: {perPod: 2.5}}}
- {names: trainers.firstIndex, values: {trainers: {firstIndex: -1}}}
- {names: data.shards, values: {data: {shards: 2.5}}}
- {names: data.existingClaim, values: {data: {existingClaim: "my claim"}}}
- {names: image.pullSecrets, values: {image: {pullSecrets: "regcred"}}}
- {names: ledgers.service.type, use: NodePort, values: {ledgers: {service: {type: Nodeport}}}}
- {names: explorer.replicas, values: {explorer: {replicas: -1}}}
- {names: redis.bundled.storage, values: {redis: {bundled: {storage: 5G i}}}}
- {names: kafka.bundled.storage, values: {kafka: {bundled: {storage: 100}}}}
- {names: kafka.bundled.heap, values: {kafka: {bundled: {heap: 1.5g}}}}
- {names: validators.resources.requests.cpu, values: {validators: {resources: {requests: {cpu: 2 000m}}}}}
- {names: validators.resources.limits.cpu, values: {validators: {resources: {limits: {cpu: 50m}}}}}
- {names: validators.resources.limits.memory, values: {validators: {resources: {limits: {memory: 1024}}}}}
- names: validators.resources.limits.memory
  use: "340Mi"
  values: {validators: {resources: {limits: {memory: 100Mi}, requests: {memory: 50Mi}}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: {gpus: 1}}}}}
- {names: trainers.resources.limits, values: {trainers: {resources: {limits: {nvidia.com/gpu: one}}}}}
- {names: chain.options, use: "--sync", values: {chain: {options: ["-sync", "ssp"]}}}
- {names: chain.options, values: {chain: {options: ["--seed", "3"]}}}
- {names: chain.task, use: digits, values: {chain: {task: Digits}}}
- {names: chain.task, values: {chain: {task: "my_task.py:task"}}}
- {names: chain.task, use: fashion-mnist, values: {chain: {task: "fashionmnist"}}}
- {names: genesis.admission, use: invite, values: {genesis: {admission: closed}}}
- {names: genesis.create, values: {genesis: {create: "true"}}}
- {names: genesis.existingConfigMap, values: {genesis: {create: false, existingConfigMap: "Chain 1"}}}
- {names: nodes, values: {nodes: 10, ratio: "3:4"}}
- {names: nodes, values: {nodes: 0, ratio: "7:3"}}
- {names: scaling, use: helm, values: {scaling: auto}}
- {names: trainers.extraVolumes, values: {trainers: {extraVolumes: {sets: {emptyDir: {}}}}}}
- names: trainers.extraVolumeMounts
  values: {trainers: {extraVolumes: [{name: sets, emptyDir: {}}], extraVolumeMounts: [{name: set, mountPath: /sets}]}}
- names: trainers.extraVolumeMounts
  values: {trainers: {extraVolumes: [{name: sets, emptyDir: {}}], extraVolumeMounts: [{name: sets, path: /sets}]}}
- {names: ledgers.podAnnotations, values: {ledgers: {podAnnotations: {example.org/a: 5}}}}
- {names: ledgers.podLabels, values: {ledgers: {podLabels: {"-a": b}}}}
- names: ledgers.podLabels
  values: {ledgers: {podLabels: {a: this-label-value-is-much-longer-than-the-sixty-three-characters-allowed}}}
- {names: ledgers.external, values: {ledgers: {external: ["north"]}}}
- {names: ledgers.external, values: {ledgers: {external: ["north:7000", "north:7000"]}}}
- {names: grpc.tls.explorer, values: {grpc: {tls: {trainer: a, validator: b, ledger: c, explorer: "d.crt/e"}}}}
- names: redis.external.clientCertificate
  values: {redis: {mode: external, external: {address: "r:1", clientCertificate: true, existingSecret: s}}}
- {names: networkPolicy.enabled, values: {networkPolicy: {enabled: null}}}
- {names: networkPolicy.kubernetesPorts, values: {networkPolicy: {kubernetesPorts: [70000]}}}
- {names: tracing.endpoint, values: {tracing: {endpoint: collector}}}
- {names: topologySpread.topologyKey, values: {topologySpread: {topologyKey: ""}}}
- names: monitoring.podMonitor.interval
  values: {networkPolicy: {enabled: false}, monitoring: {podMonitor: {enabled: true, interval: 0s}}}
- {names: monitoring.dashboards.labels, values: {monitoring: {dashboards: {labels: {grafana_dashboard: 1}}}}}
- names: monitoring.bundled.prometheus.image
  values: {monitoring: {bundled: {prometheus: {image: prom/prometheus}}}}
- {names: development, values: {development: "yes"}}
- {names: fullnameOverride, values: {fullnameOverride: "flobc.prod"}}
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
- {names: reconfiguration.autoApprove, values: {reconfiguration: {autoApprove: 1}}}
- {names: trainers.nodeSelector, values: {trainers: {nodeSelector: [gpu]}}}
- {names: trainers.tolerations, values: {trainers: {tolerations: ["gpu"]}}}
- {names: trainers.tolerations, values: {trainers: {tolerations: [{key: gpu, tolerationSeconds: 5m}]}}}
- {names: trainers.priorityClassName, values: {trainers: {priorityClassName: 1000}}}
- {names: validators.keepPayloads, values: {validators: {keepPayloads: 1}}}
- {names: kafka.keepUpdates, values: {kafka: {keepUpdates: forever}}}
- {names: ledgers.autoscaling.maxReplicas, values: {ledgers: {autoscaling: {enabled: true, minReplicas: 3, maxReplicas: 2}}}}
- {names: chain.seed, values: {chain: {seed: 99999999999999999999}}}
# Numbers that the chain or the release cannot reach:
- {names: rounds, use: "30", values: {chain: {options: [--dp-epsilon, "8", --rounds, "30"]}}}
- {names: rounds, use: "30", values: {rounds: 31, chain: {options: [--dp-epsilon=8, --rounds=30]}}}
- {names: rounds, use: "--schedule-rounds", values: {rounds: 31, chain: {options: [--schedule, cosine, --rounds, "30"]}}}
- {names: chain.options, use: "7", values: {ratio: "7:3", chain: {options: [--max-trainers, "6"]}}}
- {names: chain.options, use: "2", values: {ratio: "2:3", chain: {options: [--min-updates, "3"]}}}
- {names: chain.secureAggregation, values: {ratio: "2:3", chain: {secureAggregation: true}}}
- {names: chain.secureAggregation, values: {ratio: "65:3", chain: {secureAggregation: true}}}
- {names: trainers.minIntervalMs, values: {trainers: {minIntervalMs: 60000}}}
- {names: ratio, values: {ratio: "3:101"}}
