INSTALLED_APPS += ["durable_queue.django"]
TASKS = {"default": {"BACKEND": "durable_queue.django.Backend"}}
DATABASES["default"].setdefault("OPTIONS", {})["transaction_mode"] = "IMMEDIATE"  # only on SQLite
