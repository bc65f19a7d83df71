"""The thread and the event streams behind `BlockingQueue`."""
