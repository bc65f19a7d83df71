"""The event loop of a `BlockingQueue`, and the calls into it. Begin with `loop_thread`."""
