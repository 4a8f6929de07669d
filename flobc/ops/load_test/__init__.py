"""Load tests, which find out how many trainers and validators saturate a system."""
