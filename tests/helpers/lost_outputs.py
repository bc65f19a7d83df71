"""Leave a failed job without the outputs that its retry needs."""


def delete_completed(queue):
    """Delete every completed task of a `BlockingQueue`. A purge would keep those that a failed task needs."""
    completed = queue.get_tasks(status="completed")
    assert completed
    for one in completed:
        queue.delete(one.id)
