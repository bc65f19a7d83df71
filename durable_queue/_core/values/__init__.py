"""Arguments and results as JSON. Begin with `codec`."""
