"""A training script as a task: the script runs its own loop, and FLoBC only hands weights in and out.

In the node: ``workload`` and ``learners`` implement the port, ``runs`` keeps a script for each node, and ``process``
watches one. In the script: ``federate`` chooses one of the ``*_loop`` modules, whose callbacks call ``exchange``. Both
sides share only ``messages``.

docs/development/design/scripts-as-trainers.md has the design.
"""
