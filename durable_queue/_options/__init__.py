"""The keyword options that several entry points share: those of `enqueue`, and those of `register` and `task`."""


def __getattr__(name: str) -> object:
    """Find the types that pickles of 0.3.0 to 0.5.0 expect here."""
    if name in {"EnqueueOptions", "SharedOptions"}:
        from durable_queue._options import enqueue  # noqa: PLC0415 - `task` alone does not need it

        return getattr(enqueue, name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
