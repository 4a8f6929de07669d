"""Turn a ``torch.nn.Module`` into a task: build it, train it, score it and export it."""
