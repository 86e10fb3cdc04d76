import pytest

pytest.importorskip("pulsar")

import pulsar

from openmessaging.drivers.pulsar import policies
from openmessaging.drivers.pulsar.settings import Settings
from openmessaging.model.errors import OMSRuntimeException


def test_text_from_a_url_gets_the_clients_types():
    producer = {"compression_type": "zstd", "chunking_enabled": "on", "max_pending_messages": "7"}
    settings = Settings.of({"PULSAR_PRODUCER": producer, "PULSAR_CLIENT": {"listener_name": 1}, "use_schemas": "off"})
    assert list(settings.producer.values()) == [pulsar.CompressionType.ZSTD, True, 7]
    assert (settings.client, settings.use_schemas) == ({"listener_name": "1"}, False)


def test_sends_and_acks_are_repeated_for_as_long_as_their_caller_waits():
    short, long = (Settings.of({"OPERATION_TIMEOUT": timeout_ms}) for timeout_ms in (1_000, 300_000))
    assert (short.send_timeout, short.ack_timeout) == (120, 60)
    assert (long.send_timeout, long.ack_timeout) == (300, 300)


@pytest.mark.parametrize(
    ("attributes", "named"),
    [
        ({"durability": "disk"}, "durability"),
        ({"partitioner": "md5"}, "partitioner"),
        ({"use_schemas": "perhaps"}, "use_schemas"),
        ({"PULSAR_CLIENT": "x"}, "PULSAR_CLIENT"),
        ({"PULSAR_CLIENT": {"io_threads": "many"}}, "io_threads"),
        ({"PULSAR_PRODUCER": {"compression": "zstd"}}, "compression"),
        ({"PULSAR_PRODUCER": {"compression_type": "rar"}}, "compression_type"),
        ({"PULSAR_CONSUMER": {"dead_letter_policy": 1}}, "dead_letter_policy"),
        ({"PULSAR_CONSUMER": {"receiver_queue_size": 0}}, "receiver_queue_size"),
        ({"PULSAR_CONSUMER": {"crypto_key_reader": object()}}, "stored unencrypted"),
        ({"PULSAR_PRODUCER": {"encryption_key": "k"}}, "crypto_key_reader"),
    ],
)
def test_a_wrong_attribute_is_named(attributes, named):
    with pytest.raises(OMSRuntimeException, match=named) as caught:
        Settings.of(attributes)
    assert caught.value.code == 1418


def test_queue_settings_become_policies():
    config = policies.checked({"compact": True, "retention_bytes": 1_500_000, "pulsar": {"messageTTL": "60"}})
    assert policies.of_new(config) == {
        "retention": {"retentionTimeInMinutes": -1, "retentionSizeInMB": 2},
        "deduplicationEnabled": True,
        "compactionThreshold": 16 << 20,
        "messageTTL": 60,
    }
    assert "secret" not in str(policies.properties({"pulsar": {"offloadPolicies": {"key": "secret"}}}, None))
    for wrong in ({"pulsar": {"unload": 1}}, {"retention": "some"}, {"deduplication_window": 5.0}):
        with pytest.raises(OMSRuntimeException, match=next(iter(wrong))):
            policies.checked(wrong)
