INSTALLED_APPS += ["durable_queue.django"]
TASKS = {"default": {"BACKEND": "durable_queue.django.Backend"}}
if DATABASES["default"]["ENGINE"].endswith("sqlite3"):
    DATABASES["default"].setdefault("OPTIONS", {})["transaction_mode"] = "IMMEDIATE"
