"""A training script as a task: the script runs its own loop, and FLoBC only hands weights in and out (ADR 70).

In the node: ``task`` is the task, and ``process`` starts and watches one script. In the script: ``federate`` chooses
one of the ``*_loop`` modules, whose callbacks call ``exchange``. Both sides share only ``messages``.
"""
