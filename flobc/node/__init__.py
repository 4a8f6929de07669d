"""What a trainer, a validator and a ledger do. It knows disks, networks and clocks only through the ports."""
