"""Handlers that use the SDKs of Sentry and OpenTelemetry, which are set up where they run."""

from contextlib import contextmanager
from pathlib import Path

import sentry_sdk
from opentelemetry.sdk.trace import TracerProvider
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport

from docs.examples.sentry_middleware import report_errors


class FileTransport(Transport):
    """Leaves each envelope in a folder."""

    def __init__(self, folder):
        super().__init__()
        self.folder = Path(folder)

    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            (self.folder / f"{event['event_id']}.envelope").write_bytes(envelope.serialize())


def stop_sentry():
    # A client that is only replaced keeps a thread that draws from `random`, and Hypothesis blames a later test.
    sentry_sdk.get_client().close()
    sentry_sdk.get_global_scope().set_client(None)


def start_sentry(folder):
    stop_sentry()
    # The other integrations would patch threads and web frameworks for all later tests.
    sentry_sdk.init(
        transport=FileTransport(folder),
        default_integrations=False,
        integrations=[LoggingIntegration()],
        auto_session_tracking=False,
    )


@contextmanager
def with_sentry(context):
    """Stands for the call of `init` in the handler's module, which cannot know the folder of a test."""
    if folder := context.metadata.get("envelopes"):
        start_sentry(folder)
    with report_errors(context):
        yield


def parent_of_own_span(task, context):
    span = TracerProvider(shutdown_on_exit=False).get_tracer("handler").start_span("own")
    return [str(span.parent.trace_id), str(span.parent.span_id)]


async def parent_of_own_span_in_coroutine(task, context):
    return parent_of_own_span(task, context)
