"""Traces and metrics, with the SDK of OpenTelemetry."""
