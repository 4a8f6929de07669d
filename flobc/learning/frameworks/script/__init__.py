"""A training script as a task: the script runs its own loop, and FLoBC only hands weights in and out.

In the node: ``workload`` is the task, and ``process`` starts and watches one script. In the script: ``federate`` chooses
one of the ``*_loop`` modules, whose callbacks call ``exchange``. Both sides share only ``messages``.

docs/development/design/scripts-as-trainers.md has the design.
"""
