INSTALLED_APPS += ["durable_queue.django"]
TASKS = {"default": {"BACKEND": "durable_queue.django.Backend"}}
