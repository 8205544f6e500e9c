"""The Django project of `test_django_uploads.py`. It answers with the digest of the body that it has read."""

import hashlib

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    MIDDLEWARE=["django.middleware.common.CommonMiddleware"],
)
urlpatterns = [path("<pool>/upload", lambda request, pool: HttpResponse(hashlib.md5(request.read()).hexdigest()))]
application = get_wsgi_application()
