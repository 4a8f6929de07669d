"""Text for people: tables, counted nouns, warnings, and suggestions for mistyped names."""
