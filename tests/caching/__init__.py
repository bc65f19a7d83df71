"""What a cached result depends on."""
