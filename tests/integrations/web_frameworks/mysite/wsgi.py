from django.core.signals import request_started

from .background import start_once

request_started.connect(start_once)
