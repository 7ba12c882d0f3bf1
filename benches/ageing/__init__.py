"""A benchmark of resident memory while the data drifts."""
