"""Text for people: tables, counted nouns, and suggestions for mistyped names."""
