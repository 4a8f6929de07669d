"""What a chain means for its members: contributions, absences, lasting problems, and results at each site."""
