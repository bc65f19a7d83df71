from django.db import transaction
from django.views.decorators.csrf import csrf_exempt
from shop.views import sign_up


@csrf_exempt
@transaction.atomic
def sign_up_or_roll_back(request):
    response = sign_up(request)
    transaction.set_rollback("roll-back" in request.POST)
    return response


urlpatterns.append(path("sign-up", sign_up_or_roll_back))
