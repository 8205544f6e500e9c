"""The Django project. As a program, it creates the database."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.urls import path

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "OPTIONS": {"timeout": 60}}},
    INSTALLED_APPS=["shop"],
    LOGGING_CONFIG=None,  # errors then go to stderr
    ROOT_URLCONF=__name__,
)
application = get_wsgi_application()

from shop import models, views  # noqa: E402 - models need the settings

urlpatterns = [path("<int:number>", views.settle_account)]

if __name__ == "__main__":
    with connection.schema_editor() as editor:
        editor.create_model(models.Account)
    models.Account.objects.create(pk=1)
