"""The settings. PGHOST, PGUSER and so on say where PostgreSQL is, and OTTLA_SERVERS where Ottla is."""

ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS: list[str] = []

INSTALLED_APPS += ["ottla.client.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop"}}
TASKS = {
    "default": {
        "BACKEND": "ottla.client.django.tasks.OttlaBackend",
        "OPTIONS": {"prefix": "shop.tasks.", "outbox": True},
    }
}
