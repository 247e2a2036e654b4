"""What proves Woodpecker itself: models of its rules, simulated services, and faults on real processes."""
