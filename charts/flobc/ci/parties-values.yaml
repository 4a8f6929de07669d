# Four parties, each with a volume that only its own trainer and validator mount.
data:
  parties:
    - {name: north, volume: {persistentVolumeClaim: {claimName: north-data}}, nodeSelector: {example.org/site: north}}
    - {name: south, volume: {persistentVolumeClaim: {claimName: south-data}}}
    - {name: east, volume: {persistentVolumeClaim: {claimName: east-data}}}
    - {name: west, volume: {persistentVolumeClaim: {claimName: west-data}}}
