"""What a trainer and a validator do. It knows disks, networks and clocks only through the ports."""
