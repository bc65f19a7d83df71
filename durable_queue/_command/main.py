"""Parse the arguments and start a command."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from durable_queue._command.parser import Parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line.

    Args:
        arguments: the arguments after the program's name; `sys.argv` by default.

    Returns:
        The exit status; see ``run-shell-commands.md``, ``run-a-service.md`` and ``operating-a-queue.md`` in
        ``docs/reference``.
    """
    words = sys.argv[1:] if arguments is None else arguments
    parser = Parser.for_words(words)
    options = parser.parse(words)
    # Frozen garbage is never finalized, and a file in it loses its buffer. So nothing is frozen in a process with code
    # of an application: under `work`, or if the caller has passed the arguments.
    importing = _freezing() if arguments is None else nullcontext()
    # Each command imports only what it needs, to start quickly.
    if options.command == "run":
        with importing:
            from durable_queue._command.jobs.run import run_file

        modes = {"plan": options.plan, "retry": options.retry, "again": options.again}
        return run_file(options.file, options.db, options.slots, jobs=tuple(options.jobs), **modes)
    if options.command == "work":
        from durable_queue._command.work.service import work

        return work(
            options.target, grace=options.grace, log_level=options.log_level, tracebacks=options.tracebacks
        )
    if options.command == "web":
        from durable_queue._command.operate.web import serve

        return serve(
            options.file,
            schema=options.schema,
            port=options.port,
            read_only=options.read_only,
            show_payloads=options.payload,
            ask=options.ask,
            key_file=options.key_file,
        )
    if options.command == "completion":
        sys.stdout.write(parser.completion(options.shell))
        return 0
    with importing:
        from durable_queue._command.operate.perform import load, perform

        command = load(options.command)
    return perform(command, options)


@contextmanager
def _freezing() -> Iterator[None]:
    """Keep the collector away from the modules that a block imports: meanwhile, afterwards and at the exit."""
    gc.disable()
    yield
    gc.freeze()
    gc.enable()
