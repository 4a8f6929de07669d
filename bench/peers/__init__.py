"""The peers' sides of the benchmarks: programs that use Flower or Opacus, and their environment."""
