from durable_queue.django import with_worker

application = with_worker(application)
