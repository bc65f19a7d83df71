import os


@durable_queue.task
async def count_users_async() -> int:
    return await User.objects.acount()


@durable_queue.task(run_in="process")
def count_users_elsewhere() -> list[int]:
    return [User.objects.count(), os.getpid()]
