INSTALLED_APPS += ["shop"]
ALLOWED_HOSTS = ["127.0.0.1"]
TIME_ZONE = "Asia/Tokyo"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
# Django 6.1 has replaced the second setting by the first.
if "MAILERS" in globals():
    MAILERS = {"default": {"BACKEND": "shop.jobs.Mailer"}}
else:
    EMAIL_BACKEND = "shop.jobs.Mailer"
OPTIONS = TASKS["default"]["OPTIONS"] = {}
