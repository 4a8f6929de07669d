# Trainers and validators on GPUs (`flobc docs kubernetes`): images with CUDA, and machines with NVIDIA's device plugin.
image:
  references:
    trainer: registry.example.org/flobc/flobc-trainer:3.0.0-cuda
    validator: registry.example.org/flobc/flobc-validator:3.0.0-cuda
chain: {task: "mnist:resnet18"}
data: {existingClaim: data-sets}
ratio: "4:4"
trainers:
  storage: 4Gi
  runtimeClassName: nvidia  # only if NVIDIA's runtime is not the machines' default
  resources: &gpu
    requests: {cpu: "1", memory: 4Gi}
    limits: {memory: 8Gi, nvidia.com/gpu: 1}
  tolerations: &gpus [{key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}]
validators:
  storage: 20Gi
  runtimeClassName: nvidia
  resources: *gpu
  # For Argo CD and kubectl. NVIDIA's GPU operator sets this label; GKE has cloud.google.com/gke-accelerator.
  nodeSelector: {nvidia.com/gpu.present: "true"}
  tolerations: *gpus
# Updates and models of 11 million parameters take 22 and 45 MB.
kafka:
  bundled: {storage: 100Gi}
redis:
  bundled:
    storage: 20Gi
    resources:
      limits: {memory: 4Gi}
