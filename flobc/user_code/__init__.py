"""Find, hash and import the tasks, attacks and rules that users write."""
