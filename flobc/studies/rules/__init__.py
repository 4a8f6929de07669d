"""The board, consent, budgets and disclosure as pure rules. It knows results, but no clock, disk or network."""
