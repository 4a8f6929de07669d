# The shape of a real study: a few unequal sites, each of which trains and validates on its own data.
title: A few sites beside pooled training
question: >
  Two to eight honest sites run a no-code study, with the default training and rules. How close do they come to
  training on their pooled data, overall and at the worst site? What do FedAvg and each site alone reach?
seeds: 3
first_seed: 201  # lower ones are for tuning
notes:
  - >
    The table is scikit-learn's digits, with 1,006 training rows. The images are 6,000 of Fashion-MNIST at 14x14 pixels.
    The table's test set repeats 270 rows, so a result at one site is uncertain by several points.
  - >
    The second site is about half as large as the first, the third a third, and so on. In the rows that name a number of
    sites, each has its own mix of labels. All other rows have four sites. In one-large, the mixes differ too, and sizes
    fall with the third power. In own-classes, one site alone has two classes. In trained-model, the first model already
    knows the other eight. In other-inputs, the smallest site's images are rotated. In rare-outcome, one example in ten
    is positive, but half of the test examples are.
  - >
    Chains run for the default 50 or 100 rounds and deliver their last model. Pooled training and the sites alone take
    three times one site's steps, and keep the model with the lowest validation loss. In single runs, four times as many
    gave pooled training up to 1.4 points more, and 6 at the table's rotated site. A site alone is tested only on its own
    kind of data, which is easy if it has few classes. The training fedavg-momentum has the default's server momentum, so
    it shows what scores and bounds cost.
simulation:
  run: {encryption: false}
parts:
  - name: table
    title: A table
    axes:
      - name: situation
        points:
          - {name: 2-sites, simulation: {run: {task: "digits:sites=2"}}}
          - {name: 3-sites, simulation: {run: {task: "digits:sites=3"}}}
          - {name: 4-sites, simulation: {run: {task: "digits:sites=4"}}}
          - {name: 5-sites, simulation: {run: {task: "digits:sites=5"}}}
          - {name: 8-sites, simulation: {run: {task: "digits:sites=8"}}}
          - {name: one-large, simulation: {run: {task: "digits:size_skew=3"}}}
          - {name: own-classes, simulation: {run: {task: "digits:differ=classes"}}}
          - {name: other-inputs, simulation: {run: {task: "digits:differ=inputs"}}}
          - {name: rare-outcome, simulation: {run: {task: "digits:differ=outcome"}}}
          - {name: trained-model, simulation: {run: {task: "digits:differ=classes,trained=true"}}}
      - name: training
        points:
          - {name: pooled, centralised: best}
          - {name: default}
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
          - {name: fedavg-momentum, simulation: {run: {preset: fedavg, server_optimizer: nesterov}}}
          - {name: alone, centralised: per_site}
    measures: &measures [final_accuracy, worst_site_accuracy, warned]
    charts: &charts
      - {kind: heat_map, title: Overall, measure: final_accuracy, x: training, y: situation}
      - {kind: heat_map, title: Worst site, measure: worst_site_accuracy, x: training, y: situation}
  - name: marked
    title: The table, if the unusual site is known to differ
    axes:
      - name: situation
        points:
          - {name: other-inputs, simulation: {run: {task: "digits:differ=inputs", known_to_differ: site-3}}}
          - {name: trained-model, simulation: {run: {task: "digits:differ=classes,trained=true", known_to_differ: site-3}}}
    measures: *measures
    charts:
      - {kind: points, title: Worst site, measure: worst_site_accuracy, x: situation}
  - name: mistakes
    title: A mistake at the last of 3, 4 or 5 sites, and what the others reach
    axes:
      - name: situation
        points:
          - {name: 3-absent, simulation: {run: {task: "digits:sites=3,mistake=absent"}}}
          - {name: 3-codes, simulation: {run: {task: "digits:sites=3,mistake=codes"}}}
          - {name: 3-units, simulation: {run: {task: "digits:sites=3,mistake=units"}}}
          - {name: 3-labels, simulation: {run: {task: "digits:sites=3,mistake=labels"}}}
          - {name: 4-absent, simulation: {run: {task: "digits:sites=4,mistake=absent"}}}
          - {name: 4-codes, simulation: {run: {task: "digits:sites=4,mistake=codes"}}}
          - {name: 4-units, simulation: {run: {task: "digits:sites=4,mistake=units"}}}
          - {name: 4-labels, simulation: {run: {task: "digits:sites=4,mistake=labels"}}}
          - {name: 5-absent, simulation: {run: {task: "digits:sites=5,mistake=absent"}}}
          - {name: 5-codes, simulation: {run: {task: "digits:sites=5,mistake=codes"}}}
          - {name: 5-units, simulation: {run: {task: "digits:sites=5,mistake=units"}}}
          - {name: 5-labels, simulation: {run: {task: "digits:sites=5,mistake=labels"}}}
      - name: training
        points:
          - {name: default}
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
    measures: [final_accuracy, mistake_found, healthy_named]
    charts:
      - {kind: heat_map, title: The other sites, measure: final_accuracy, x: training, y: situation}
  - name: images
    title: Images
    axes:
      - name: situation
        points:
          - {name: 2-sites, simulation: {run: {task: "fashion-mnist:sites=2"}}}
          - {name: 3-sites, simulation: {run: {task: "fashion-mnist:sites=3"}}}
          - {name: 4-sites, simulation: {run: {task: "fashion-mnist:sites=4"}}}
          - {name: 5-sites, simulation: {run: {task: "fashion-mnist:sites=5"}}}
          - {name: 8-sites, simulation: {run: {task: "fashion-mnist:sites=8"}}}
          - {name: one-large, simulation: {run: {task: "fashion-mnist:size_skew=3"}}}
          - {name: own-classes, simulation: {run: {task: "fashion-mnist:differ=classes"}}}
          - {name: other-inputs, simulation: {run: {task: "fashion-mnist:differ=inputs"}}}
          - {name: rare-outcome, simulation: {run: {task: "fashion-mnist:differ=outcome"}}}
          - {name: trained-model, simulation: {run: {task: "fashion-mnist:differ=classes,trained=true"}}}
      - name: training
        points:
          - {name: pooled, centralised: best}
          - {name: default}
          - {name: fedavg, simulation: {run: {preset: fedavg}}}
          - {name: alone, centralised: per_site}
    measures: *measures
    charts: *charts
  - name: masked
    title: With secure aggregation, beside the same chain with readable updates that nobody scores
    axes:
      - name: situation
        points:
          - {name: table-3-sites, simulation: {run: {task: "digits:sites=3"}}}
          - {name: table-4-sites, simulation: {run: {task: "digits:sites=4"}}}
          - {name: table-5-sites, simulation: {run: {task: "digits:sites=5"}}}
          - {name: table-8-sites, simulation: {run: {task: "digits:sites=8"}}}
          - {name: table-one-large, simulation: {run: {task: "digits:size_skew=3"}}}
          - {name: table-own-classes, simulation: {run: {task: "digits:differ=classes"}}}
          - {name: table-other-inputs, simulation: {run: {task: "digits:differ=inputs"}}}
          - {name: table-rare-outcome, simulation: {run: {task: "digits:differ=outcome"}}}
          - {name: table-trained-model, simulation: {run: {task: "digits:differ=classes,trained=true"}}}
          - {name: images-3-sites, simulation: {run: {task: "fashion-mnist:sites=3"}}}
          - {name: images-4-sites, simulation: {run: {task: "fashion-mnist:sites=4"}}}
          - {name: images-5-sites, simulation: {run: {task: "fashion-mnist:sites=5"}}}
          - {name: images-8-sites, simulation: {run: {task: "fashion-mnist:sites=8"}}}
          - {name: images-one-large, simulation: {run: {task: "fashion-mnist:size_skew=3"}}}
          - {name: images-own-classes, simulation: {run: {task: "fashion-mnist:differ=classes"}}}
          - {name: images-other-inputs, simulation: {run: {task: "fashion-mnist:differ=inputs"}}}
          - {name: images-rare-outcome, simulation: {run: {task: "fashion-mnist:differ=outcome"}}}
          - {name: images-trained-model, simulation: {run: {task: "fashion-mnist:differ=classes,trained=true"}}}
      - name: training
        points:
          - {name: masked, simulation: {run: {secure_aggregation: true}}}
          - {name: unscored, simulation: {run: {scoring: none}}}
    measures: *measures
    charts: *charts
answer:
  - claim: Four sites with a table come within 2 points of pooled training.
    part: table
    measure: final_accuracy
    of: {situation: 4-sites, training: default}
    less: {situation: 4-sites, training: pooled}
    at_least: -2
  - claim: A site whose inputs differ from all others can be better off alone.
    part: table
    measure: worst_site_accuracy
    of: {situation: other-inputs, training: alone}
    less: {situation: other-inputs, training: default}
    at_least: 0
  - claim: Hiding the updates by secure aggregation costs at most 2 points more than not scoring them.
    part: masked
    measure: final_accuracy
    of: {training: masked}
    less: {training: unscored}
    over: situation
    at_least: -2
paper:
  - claim: Secure aggregation costs at most half a point.
    part: masked
    measure: final_accuracy
    of: {training: masked}
    less: {training: unscored}
    over: situation
    at_least: -0.5
  - claim: With a table, the defaults are at most 2 points below pooled training.
    part: table
    measure: final_accuracy
    of: {training: default}
    less: {training: pooled}
    over: situation
    at_least: -2
  - claim: With a table, the defaults are at most 5 points below pooled training at the worst site.
    part: table
    measure: worst_site_accuracy
    of: {training: default}
    less: {training: pooled}
    over: situation
    at_least: -5
  - claim: With a table, the defaults are at most 1 point below FedAvg.
    part: table
    measure: final_accuracy
    of: {training: default}
    less: {training: fedavg}
    over: situation
    at_least: -1
  - claim: With a table, the defaults are at most 3 points below FedAvg at the worst site.
    part: table
    measure: worst_site_accuracy
    of: {training: default}
    less: {training: fedavg}
    over: situation
    at_least: -3
  - claim: With images, the defaults are at most 2 points below pooled training.
    part: images
    measure: final_accuracy
    of: {training: default}
    less: {training: pooled}
    over: situation
    at_least: -2
  - claim: With images, the defaults are at most 5 points below pooled training at the worst site.
    part: images
    measure: worst_site_accuracy
    of: {training: default}
    less: {training: pooled}
    over: situation
    at_least: -5
  - claim: With images, the defaults are at most 1 point below FedAvg.
    part: images
    measure: final_accuracy
    of: {training: default}
    less: {training: fedavg}
    over: situation
    at_least: -1
  - claim: With images, the defaults are at most 3 points below FedAvg at the worst site.
    part: images
    measure: worst_site_accuracy
    of: {training: default}
    less: {training: fedavg}
    over: situation
    at_least: -3
