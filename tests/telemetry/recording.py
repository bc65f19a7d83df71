"""Providers of the SDK that keep what they get in memory."""

from collections import Counter

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from durable_queue.telemetry import instrument


class Recording:
    def __init__(self):
        self.exporter, self.reader = InMemorySpanExporter(), InMemoryMetricReader()
        self.tracer_provider = TracerProvider(shutdown_on_exit=False)
        self.tracer_provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.meter_provider = MeterProvider([self.reader], shutdown_on_exit=False)
        self.tracer = self.tracer_provider.get_tracer("test")

    def follow(self, queue):
        instrument(queue, tracer_provider=self.tracer_provider, meter_provider=self.meter_provider)
        return queue

    def spans(self, prefix=""):
        return [span for span in self.exporter.get_finished_spans() if span.name.startswith(prefix)]

    def outcomes(self):
        return [outcome_in(span) for span in self.spans("process")]

    def points(self):
        """Collect, and return the data points by the name of their metric."""
        data = self.reader.get_metrics_data()
        scopes = data.resource_metrics[0].scope_metrics if data else ()
        return {metric.name: metric.data.data_points for scope in scopes for metric in scope.metrics}

    def counted(self):
        counts = Counter()
        for point in self.points().get("durable_queue.attempts", ()):
            counts[outcome_in(point)] += point.value
        return counts

    def gauges(self):
        points = self.points()
        return {
            name: point.value
            for name in ("ready", "running", "oldest_ready_age")
            for point in points.get(f"durable_queue.{name}", ())
        }


def outcome_in(item):
    return " ".join(filter(None, map(item.attributes.get, ("durable_queue.outcome", "error.type"))))
