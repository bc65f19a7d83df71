"""The parts of `durable_queue.telemetry`.

Begin with `observer`, which makes the spans and the metrics.
"""
