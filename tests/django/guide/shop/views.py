from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpResponse

from .tasks import welcome


@transaction.atomic
def sign_up(request):  # in urls.py: path("sign-up", sign_up)
    user = User.objects.create_user(request.POST["name"], request.POST["email"])
    welcome.enqueue(user.pk)
    return HttpResponse(status=201)
