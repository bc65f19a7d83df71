"""The parts of `durable_queue.telemetry`."""
