"""`durable_queue.django` in real projects. Django is set up only in the processes that these tests start."""
