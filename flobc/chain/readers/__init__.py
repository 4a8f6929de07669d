"""Read a chain wherever it is stored: in a directory, at ledgers, in Kafka, or in the files of a stopped system."""
