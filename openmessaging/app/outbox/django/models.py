"""The outbox and inbox tables."""

from django.db import models


class OutboxMessage(models.Model):
    """A message that waits until a relay has sent it."""

    number = models.BigAutoField(primary_key=True)
    id = models.CharField(max_length=32, unique=True)
    queue = models.CharField(max_length=255)
    key = models.CharField(max_length=255, null=True)
    properties = models.JSONField(default=dict)
    body = models.BinaryField()

    class Meta:
        """Sorts rows in the order of writing."""

        ordering = ("number",)

    def __str__(self) -> str:
        return f"{self.queue} {self.id}"


class HandledMessage(models.Model):
    """A record that a handler has processed a message."""

    message_id = models.CharField(max_length=32)
    handler = models.CharField(max_length=255)
    handled = models.DateTimeField(auto_now_add=True, db_index=True)

    class Meta:
        """Allows one row per message and handler."""

        constraints = (models.UniqueConstraint(fields=("message_id", "handler"), name="openmessaging_handled_once"),)

    def __str__(self) -> str:
        return f"{self.message_id} {self.handler}"
