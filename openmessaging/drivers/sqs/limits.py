"""The limits of SQS and SNS, from their API references. Durations are seconds."""

BATCH_ENTRIES = 10
BATCH_BYTES = 256 << 10
"""The size of one request to SNS. SQS takes four times as much, but bills by 64 KiB, so that would save nothing."""
MESSAGE_BYTES = 1 << 20
"""The size of a message's body and attributes together."""
BODY_BYTES = 700 << 10
"""The largest body that fits into a message as base64, beside 64 KiB of properties."""
ATTRIBUTES = 10
NAME_CHARACTERS = 80
TAG_CHARACTERS = 256

USABLE_AFTER = 1.0
"""The least time from the creation of a queue to its first use."""
MAX_WAIT = 20
MAX_DELAY = 900
MAX_LEASE = 12 * 3600
MIN_RETENTION = 60
MAX_RETENTION = 14 * 86_400
