# Values that are refused, each with what the message must name, and under `use` a valid value that it must offer.
# Wrong keys, types and formats:
- {names: trainer, values: {trainer: {replicas: 3}}}
- {names: size, values: {validators: {size: 1}}}
- {names: autoscale, values: {ledgers: {autoscale: true}}}
- {names: brokers, values: {kafka: {bundled: {brokers: 3}}}}
- {names: fullnameOverride, values: {fullnameOverride: My_Name}}
- names: fullnameOverride
  values: {fullnameOverride: a-name-that-leaves-no-room-for-what-is-put-behind-it}
- {names: image.tag, values: {image: {tag: latest}}}
- {names: image.pullPolicy, values: {image: {pullPolicy: Sometimes}}}
- {names: image.pullSecrets, values: {image: {pullSecrets: registry}}}
- {names: nodes, values: {nodes: ten, ratio: "7:3"}}
- {names: ratio, values: {nodes: 10, ratio: 7-3}}
- {names: scaling, values: {scaling: kubectl}}
- {names: tracing.endpoint, values: {tracing: {endpoint: "collector:4317"}}}
- {names: tracing.sampleRatio, values: {tracing: {sampleRatio: 1.5}}}
- {names: ratio, values: {tracing: {ratio: 1}}}
- {names: chain.task, values: {chain: {task: ""}}}
- {names: chain.seed, values: {chain: {seed: -1}}}
- {names: chain.options, values: {chain: {options: --sync ssp}}}
- {names: data.shards, values: {data: {shards: 0}}}
- {names: data.partition, values: {data: {partition: "dirichlet:much"}}}
- {names: genesis.admission, values: {genesis: {admission: friends}}}
- {names: genesis.founders, values: {genesis: {founders: 0}}}
- {names: genesis.invitation.maxJoins, values: {genesis: {invitation: {maxJoins: 0}}}}
- {names: genesis.create, values: {genesis: {create: "no"}}}
- {names: trainers.replicas, values: {trainers: {replicas: -1}}}
- {names: trainers.replicas, values: {trainers: {replicas: "3"}}}
- {names: trainers.perPod, values: {trainers: {perPod: 0}}}
- {names: trainers.storage, values: {trainers: {storage: 2 gigabytes}}}
- {names: trainers.storage, values: {trainers: {storage: 0Gi}}}
- {names: trainers.extraEnv, values: {trainers: {extraEnv: {A: b}}}}
- {names: "trainers.extraEnv[0]", values: {trainers: {extraEnv: [{name: A, worth: b}]}}}
- {names: "trainers.extraVolumeMounts[0]", values: {trainers: {extraVolumeMounts: [{name: more}]}}}
- {names: trainers.podLabels, values: {trainers: {podLabels: {app.kubernetes.io/instance: another}}}}
- {names: trainers.resources.limit, values: {trainers: {resources: {limit: {memory: 1Gi}}}}}
- {names: trainers.resources.limits.gpu, values: {trainers: {resources: {limits: {gpu: 1}}}}}
- {names: validators.scorers, values: {validators: {scorers: 0}}}
- {names: validators.keepPayloads, values: {validators: {keepPayloads: "true"}}}
- {names: "ledgers.external[0]", values: {ledgers: {external: ["http://ledger:7000"]}}}
- {names: ledgers.service.type, values: {ledgers: {service: {type: Ingress}}}}
- {names: ledgers.resources.requests.cpu, values: {ledgers: {resources: {requests: {cpu: null}}}}}
- {names: browser, values: {explorer: {browser: firefox}}}
- {names: explorer.enabled, values: {explorer: {enabled: "no"}}}
- {names: explorer.replicas, values: {explorer: {replicas: 0}}}
- {names: explorer.indexSize, values: {explorer: {indexSize: large}}}
- {names: explorer.service.type, values: {explorer: {service: {type: Ingress}}}}
- {names: explorer.ingress.host, values: {explorer: {ingress: {host: "https://chain.example.org"}}}}
- {names: hosts, values: {explorer: {ingress: {hosts: [chain.example.org]}}}}
- {names: explorer.podLabels, values: {explorer: {podLabels: {app.kubernetes.io/component: ledger}}}}
- {names: networkPolicy.viewers, values: {networkPolicy: {viewers: {podSelector: {}}}}}
- {names: logLevel, values: {logLevel: chatty}}
- {names: kafka.mode, values: {kafka: {mode: strimzi}}}
- {names: kafka.bundled.image, values: {kafka: {bundled: {image: {name: kafka}}}}}
- {names: kafka.bundled.image, values: {kafka: {bundled: {image: apache/kafka}}}}
- {names: kafka.bundled.image, values: {kafka: {bundled: {image: "apache/kafka:latest"}}}}
- {names: kafka.bundled.heap, values: {kafka: {bundled: {heap: a lot}}}}
- {names: kafka.external.address, values: {kafka: {mode: external, external: {address: kafka}}}}
- {names: kafka.external.security, values: {kafka: {mode: external, external: {address: "k:9092", security: tls}}}}
- {names: redis.bundled.resources.limits.memory, values: {redis: {bundled: {resources: {limits: {memory: much}}}}}}
- {names: redis.external.tls, values: {redis: {external: {tls: "yes"}}}}
- {names: networkPolicy.kubernetesPorts, values: {networkPolicy: {kubernetesPorts: []}}}
- {names: topologySpread.whenUnsatisfiable, values: {topologySpread: {whenUnsatisfiable: Never}}}
- {names: monitoring.podMonitor.interval, values: {monitoring: {podMonitor: {interval: often}}}}
# What fits the schema and still cannot work:
- {names: nodes and ratio, values: {nodes: 10}}
- {names: validators.replicas and ratio, values: {ratio: "7:3", validators: {replicas: 3}}}
- {names: trainers.replicas and ratio, values: {nodes: 10, ratio: "7:3", trainers: {replicas: 7}}}
- {names: validators.replicas and ratio, values: {nodes: 10, ratio: "7:3", validators: {replicas: 3}}}
- {names: "nodes 10 cannot be divided evenly by ratio 2:1", values: {nodes: 10, ratio: "2:1"}}
- {names: ratio, values: {nodes: 10, ratio: "0:0"}}
- {names: ledgers.autoscaling.minReplicas, values: {ledgers: {autoscaling: {enabled: true, minReplicas: 6}}}}
- {names: ledgers.autoscaling.enabled, values: {ledgers: {replicas: 0, external: ["l:7000"], autoscaling: {enabled: true}}}}
- {names: trainers.dataStorage, values: {data: {existingClaim: sets}, trainers: {dataStorage: 1Gi}}}
- {names: genesis.existingConfigMap, values: {genesis: {existingConfigMap: chain}}}
- {names: genesis.existingConfigMap, values: {genesis: {create: false}}}
- {names: validators.replicas, values: {validators: {replicas: 0}}}
- {names: validators.replicas, values: {nodes: 10, ratio: "1:0"}}
- {names: validators.total, values: {validators: {total: 9}}}
- {names: validators.firstIndex, values: {validators: {firstIndex: 2}}}
- {names: trainers.firstIndex, values: {trainers: {firstIndex: 4}}}
- {names: genesis.founders, values: {genesis: {admission: allowlist, founders: 1}}}
- {names: genesis.admission, values: {genesis: {admission: open, invitation: {existingSecret: ours}}}}
- {names: "chain.options[0]", values: {chain: {options: [--validators=7]}}}
- {names: validators.existingKeysSecret, values: {genesis: {create: false, existingConfigMap: chain}}}
- names: genesis.invitation.existingSecret
  values: {genesis: {create: false, existingConfigMap: chain}, validators: {existingKeysSecret: keys}}
- {names: kafka.external.address, values: {kafka: {mode: external}}}
- {names: kafka.external is set, values: {kafka: {external: {address: "kafka:9092"}}}}
- {names: kafka.external.trainer.existingSecret, values: {kafka: {mode: external, external: {address: "k:9092", security: ssl}}}}
- names: kafka.external.validator.user
  values:
    kafka:
      mode: external
      external:
        address: kafka:9092
        security: sasl_ssl
        trainer: {existingSecret: a}
        validator: {existingSecret: b, user: ""}
        ledger: {existingSecret: c}
- {names: kafka.external.saslMechanism, values: {kafka: {mode: external, external: {address: "k:9092", saslMechanism: PLAIN}}}}
- {names: redis.external.address, values: {redis: {mode: external}}}
- {names: redis.external.sentinel.master, values: {redis: {mode: external, external: {address: "a:26379,b:26379"}}}}
- names: redis.external.sentinel.password
  values: {redis: {mode: external, external: {address: "a:26379", sentinel: {master: flobc, password: true}}}}
- {names: kafka.bundled.replicas, values: {kafka: {bundled: {replicas: 2}}}}
- {names: redis.external is set, values: {redis: {external: {address: "redis:6379"}}}}
- {names: redis.external.user, values: {redis: {mode: external, external: {address: "r:6379", user: ledger}}}}
- {names: redis.external.clientCertificate, values: {redis: {mode: external, external: {address: "r:6379", clientCertificate: true}}}}
- {names: ledgers.replicas, values: {ledgers: {replicas: 0}}}
- names: ledgers.replicas
  values:
    genesis: {create: false, existingConfigMap: chain}
    validators: {replicas: 0}
    trainers: {replicas: 0}
- {names: grpc.tls.validator, values: {grpc: {tls: {trainer: a, ledger: c}}}}
- {names: grpc.tls.explorer, values: {grpc: {tls: {trainer: a, validator: b, ledger: c}}}}
- {names: explorer.enabled needs ledgers, values: {trainers: {replicas: 0}, ledgers: {replicas: 0}}}
- {names: explorer.ingress.enabled, values: {explorer: {enabled: false, ingress: {enabled: true}}}}
- {names: networkPolicy.viewers, values: {explorer: {ingress: {enabled: true}}}}
- {names: reconfiguration.autoApprove, values: {reconfiguration: {autoApprove: "yes"}}}
# What would be installed and fail later:
- {names: chain.task, use: digits, values: {chain: {task: mnist}}}
- {names: trainers.dataStorage, values: {chain: {task: "fashion-mnist:mlp"}, validators: {dataStorage: 1Gi}}}
- {names: chain.task, use: digits, values: {chain: {task: digit}}}
- {names: chain.task, use: mnist, values: {chain: {task: minst}}}
- {names: image.registry, values: {image: {registry: "https://registry.example.org/flobc"}}}
- names: image.references.ledger
  values: {image: {references: {ledger: "https://r.example.org/ledger:1.2"}}}
- {names: "image.pullSecrets[0]", values: {image: {pullSecrets: [My_Registry]}}}
- {names: trainers.resources.limits.memory, use: 288Mi, values: {trainers: {resources: {limits: {memory: 256Mi}}}}}
- {names: ledgers.resources.limits.cpu, use: 50m, values: {ledgers: {resources: {limits: {cpu: 0.01}}}}}
- {names: genesis.resources.limits.memory, use: 256Mi, values: {genesis: {resources: {limits: {memory: 260M}}}}}
- {names: validators.resources.limits.memory, values: {validators: {resources: {limits: {memory: 512m}}}}}
- {names: validators.resources.requests.memory, values: {validators: {resources: {requests: {memory: 512}}}}}
- {names: trainers.resources.requests.cpus, values: {trainers: {resources: {requests: {cpus: 1}}}}}
- {names: kafka.bundled.heap, values: {kafka: {bundled: {heap: 2g}}}}
- {names: kafka.bundled.heap, values: {kafka: {bundled: {heap: 2Gi}}}}
- {names: trainers.existingKeysSecret, values: {trainers: {existingKeysSecret: trainer_keys}}}
- {names: data.existingClaim, values: {data: {existingClaim: Data}}}
- {names: "ledgers.external[0]", values: {ledgers: {external: ["ledger:70000"]}}}
- {names: "ledgers.external[0]", values: {ledgers: {external: ["ledger:0"]}}}
- names: kafka.external.address
  values: {kafka: {mode: external, external: {address: "kafka://kafka:9092/"}}}
- names: redis.external.address
  values: {redis: {mode: external, external: {address: "rediss://redis:6380/0"}}}
- {names: tracing.endpoint, values: {tracing: {endpoint: "http://collector"}}}
- {names: monitoring.bundled.prometheus.retention, values: {monitoring: {bundled: {prometheus: {retention: 30 days}}}}}
- {names: monitoring.podMonitor.interval, values: {monitoring: {podMonitor: {interval: "30"}}}}
- {names: trainer.replicas, values: {trainer.replicas: 3}}
- {names: trainers.replica, values: {trainers: {replica: 3}}}
- {names: monitoring.bundled.prometheus.retentions, values: {monitoring: {bundled: {prometheus: {retentions: 1d}}}}}
- {names: data.shards, use: "1", values: {trainers: {dataStorage: 1Gi}, data: {shards: 2}}}
- {names: data.partition, values: {data: {partition: "dirichlet:0.0"}}}
- {names: genesis.invitation.maxJoins, use: "5", values: {ratio: "6:4", genesis: {founders: 1, invitation: {maxJoins: 4}}}}
- {names: archive.accessMode, values: {archive: {accessMode: ReadOnlyMany}}}
- {names: archive.to, values: {archive: {to: "s3:/archives/chain/"}}}
- {names: archive.endpoint, values: {archive: {endpoint: "https://minio.storage"}}}
- {names: archive.storage, values: {archive: {storage: large}}}
- {names: archive.endpoint, values: {archive: {enabled: true, to: my-claim, endpoint: "http://minio:9000"}}}
- names: archive.to
  values:
    archive: {enabled: true, to: my-claim}
    kafka: {mode: external}
    trainers: {replicas: 0}
    validators: {replicas: 0}
    ledgers: {replicas: 0, external: ["ledger:7000"]}
    genesis: {create: false, existingConfigMap: chain}
# What a platform team sets:
- {names: commonLabels, values: {commonLabels: {app.kubernetes.io/instance: another}}}
- {names: jobs.podLabels, values: {jobs: {podLabels: {app.kubernetes.io/component: ledger}}}}
- {names: serviceAccount.annotations, values: {serviceAccount: {name: ours, annotations: {a: b}}}}
- names: archive.serviceAccount.annotations
  values: {serviceAccount: {name: ours}, archive: {serviceAccount: {annotations: {a: b}}}}
- names: trainers.updateStrategy.rollingUpdate
  values: {trainers: {updateStrategy: {type: OnDelete, rollingUpdate: {maxUnavailable: 5}}}}
- {names: extraObjects, values: {extraObjects: [{kind: Secret}]}}
- {names: extraObjects, values: {extraObjects: ["kind: [Secret"]}}
- names: extraObjects
  values: {image: {pullSecrets: [registry]}, extraObjects: [{apiVersion: v1, kind: Secret, metadata: {name: registry}}]}
- names: extraObjects
  values:
    validators: {existingKeysSecret: keys}
    extraObjects: [{apiVersion: external-secrets.io/v1, kind: ExternalSecret, metadata: {name: a}, spec: {target: {name: keys}}}]
- names: extraObjects
  values: {data: {existingClaim: sets}, extraObjects: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: sets}}]}
- {names: kafka.external, values: {kafka: {external: {topicPrefix: team.}}}}
- {names: kafka.external.oauth, values: {kafka: {external: {oauth: {audience: kafka}}}}}
- names: kafka.external.saslMechanism
  values: {kafka: {mode: external, external: {address: "kafka:9093", security: sasl_ssl, saslMechanism: OAUTHBEARER}}}
- names: kafka.external.ca.existingSecret
  values: {kafka: {mode: external, external: {address: "kafka:9092", ca: {existingSecret: cluster-ca}}}}
- names: redis.external.ca.key
  values: {redis: {mode: external, external: {address: "redis:6379", tls: true, ca: {existingSecret: ca, key: ""}}}}
- {names: grpc.ca.existingSecret, values: {grpc: {ca: {existingSecret: ca}}}}
- {names: data.shards, use: "3", values: {ratio: "3:0", genesis: {create: false, existingConfigMap: chain, admission: open}}}
