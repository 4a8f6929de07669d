"""The benchmark ``pause``: how long trainers wait between two trainings, and what a round costs."""
