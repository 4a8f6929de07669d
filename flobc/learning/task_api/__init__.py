"""The interface between FLoBC and a learning task. It knows no framework, data format or chain."""
