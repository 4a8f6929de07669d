# Made by `make charts`; not to be edited.
attacks:
  absent: [claim]
  backdoor: [target, rate, size, value, boost, claim]
  gaussian: [std, claim]
  label_flip: [classes, rate, claim]
  nan: [claim]
  noise_ramp: [step, claim]
  noise_step: [step, claim]
  scaling: [factor, claim]
  sign_flip: [factor, claim]
  stale_pumping: [factor, claim]
  zero: [claim]
omniscientAttacks: [free_rider, copycat, alie, ipm, min_max, adaptive, false_statistics]
sync:
  bap: []
  bsp: []
  ssp: []
trust:
  flobc: []
  none: []
  penalty: []
