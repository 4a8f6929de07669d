"""Tables, plurals, warnings and suggestions for mistyped names. It knows no other package."""
