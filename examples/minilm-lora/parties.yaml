# Three parties. Each runs a trainer and a validator, and only these two pods mount its volume.
data:
  parties:
    - {name: north, volume: {persistentVolumeClaim: {claimName: north}}}
    - {name: south, volume: {persistentVolumeClaim: {claimName: south}}}
    - {name: west, volume: {persistentVolumeClaim: {claimName: west}}}
rounds: 5
