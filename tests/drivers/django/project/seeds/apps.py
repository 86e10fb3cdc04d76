from django.apps import AppConfig


class SeedsConfig(AppConfig):
    name = "seeds"

    def ready(self):
        import shop  # noqa: F401
