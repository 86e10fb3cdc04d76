"""Each `TypedDict` of keyword arguments says the same as the table, Struct or signature that it mirrors."""

import inspect
from datetime import timedelta
from typing import get_type_hints

import pytest

import openmessaging as oms
from openmessaging import blocking
from openmessaging.model.arguments import keywords
from openmessaging.model.arguments.conversion import converting
from openmessaging.model.arguments.signatures import NOT_GIVEN, shows_options
from openmessaging.model.driver.settings import NATIVE_SETTINGS, QueueConfig
from openmessaging.model.headers import FIELDS
from openmessaging.model.timing import Seconds
from openmessaging.runtime.packer import TIMES
from openmessaging.runtime.schedule import scheduled_message


def options_of(function):
    hints = get_type_hints(function, localns={"PullConsumer": oms.PullConsumer})
    parameters = inspect.signature(function).parameters.values()
    named = [each for each in parameters if each.kind is each.KEYWORD_ONLY and each.default is not NOT_GIVEN]
    return {each.name: hints[each.name] for each in named}


def test_the_headers_are_those_of_the_standard_that_a_sender_sets():
    settable = [field for field in FIELDS.values() if not field.provider and field.name != "destination"]
    wanted = {field.attribute: (str if field.kind == "String" else int) | None for field in settable}
    declared = get_type_hints(keywords.SendHeaders)
    assert declared.keys() >= TIMES
    assert {name: kind for name, kind in declared.items() if name not in TIMES} == wanted


def test_a_send_takes_what_create_message_takes():
    fields = get_type_hints(keywords.MessageFields)
    assert fields == options_of(oms.Producer.create_message) | get_type_hints(keywords.MessageHeaders)

    sending = {"connection": object, "wait_for_room": float | timedelta}
    assert fields | sending == options_of(oms.AccessPoint.send) | get_type_hints(keywords.SendHeaders)


def test_a_schedule_takes_the_headers_that_it_does_not_refuse():
    for name in keywords.MessageHeaders.__optional_keys__:
        if name in keywords.ScheduleHeaders.__optional_keys__:
            scheduled_message("q", b"", None, None, {name: None})
        else:
            with pytest.raises(oms.OMSRuntimeException, match="no meaning in a schedule"):
                scheduled_message("q", b"", None, None, {name: None})


def test_the_settings_of_a_schedule():
    wanted = options_of(oms.ResourceManager.create_schedule) | get_type_hints(keywords.ScheduleHeaders)
    assert get_type_hints(keywords.ScheduleSettings) | {"replace": bool} == wanted


def test_the_settings_of_a_queue_are_those_stored_and_take_timedeltas():
    widened = {float: Seconds, float | None: Seconds | None}
    wanted = {name: widened.get(kind, kind) for name, kind in get_type_hints(QueueConfig).items()}
    declared = get_type_hints(keywords.QueueSettings)
    assert declared.keys() - wanted.keys() == NATIVE_SETTINGS
    assert {name: declared[name] for name in wanted} == wanted


def test_a_system_gets_its_own_settings_and_not_those_of_others():
    given = {"retention": "keep", "kafka": {"segment.ms": 1}, "nats": {"storage": "memory"}}
    assert keywords.settings_for("kafka", given) == {"retention": "keep", "kafka": {"segment.ms": 1}}


def test_the_options_of_receive_are_those_of_a_pull_consumer():
    declared = get_type_hints(keywords.ReceiveOptions) | {"prefetch": int}
    assert declared == options_of(oms.AccessPoint.create_pull_consumer)


@pytest.mark.parametrize("api", [oms, blocking], ids=["asyncio", "blocking"])
@pytest.mark.parametrize(
    ("owner", "method", "options"),
    [
        ("AccessPoint", "send", keywords.SendHeaders),
        ("AccessPoint", "receive", keywords.ReceiveOptions),
        ("Producer", "create_message", keywords.MessageHeaders),
        ("Producer", "send", keywords.MessageFields),
        ("Producer", "send_async", keywords.MessageFields),
        ("Producer", "send_oneway", keywords.MessageFields),
        ("Transaction", "send", keywords.MessageFields),
        ("ResourceManager", "create_queue", keywords.QueueSettings),
        ("ResourceManager", "update_queue", keywords.QueueSettings),
        ("ResourceManager", "create_schedule", keywords.ScheduleHeaders),
    ],
)
def test_a_signature_shows_its_options(api, owner, method, options):
    parameters = inspect.signature(getattr(getattr(api, owner), method)).parameters
    assert parameters.keys() >= options.__optional_keys__


def test_an_option_that_a_signature_only_shows_is_passed_on_unconverted():
    @converting
    @shows_options(keywords.ScheduleHeaders)
    def send(count: int, **headers):
        return count, headers

    assert send(8 / 2, priority="high") == (4, {"priority": "high"})
