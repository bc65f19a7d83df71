from django.urls import include

urlpatterns.insert(0, path("admin/queue/", include("durable_queue.django.urls")))
