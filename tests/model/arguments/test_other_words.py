"""What users of other libraries type first gets an error that names our word."""

import inspect
import logging
import re
from operator import attrgetter
from unittest import mock

import pytest

import openmessaging
from openmessaging import blocking as oms
from openmessaging.model.arguments.keywords import MessageFields
from openmessaging.model.arguments.other_words import ATTRIBUTES, KEYWORDS, explains_keywords, keyword_advice
from openmessaging.runtime import packer
from openmessaging.tasks.options import SendOptions, TaskOptions


@pytest.fixture
def mq(tmp_path):
    with oms.connect(f"memory://{tmp_path.name}") as opened:
        yield opened


@pytest.mark.parametrize(
    ("theirs", "ours"),
    [
        ("countdown", "delay="),
        ("eta", "deliver_at="),
        ("expires", "ttl="),
        ("_defer_by", "delay="),
        ("cron", "create_schedule"),
        ("id", "send_once"),
        ("headers", "properties="),
        ("max_retries", "Backoff"),
        ("dealy", "Did you mean delay=?"),
        ("colour", "properties"),
    ],
)
def test_an_unknown_option_of_a_send_names_ours(mq, theirs, ours):
    with pytest.raises(oms.OMSMessageFormatException) as raised:
        mq.send("jobs", "x", **{theirs: 60})
    assert (raised.value.code, raised.value.field) == (1400, theirs)
    assert ours in raised.value.next_step


def test_no_word_of_theirs_is_one_of_ours_in_a_send():
    known = MessageFields.__annotations__.keys()
    assert not {word for words, ours, _ in KEYWORDS if ours in known for word in words.split()} & known


def test_the_advice_names_what_exists():
    texts = [text for _, _, text in KEYWORDS] + [text for table in ATTRIBUTES.values() for text in table.values()]
    owners = {"oms": openmessaging, "app": oms.App, "mq": oms.AccessPoint, "message": oms.ReceivedMessage}
    for owner, path in re.findall(r"\b(oms|app|mq|message)\.(\w+(?:\.[A-Z]\w+)?)", " ".join(texts)):
        attrgetter(path)(owners[owner])
    calls = (oms.App, oms.App.listener, oms.App.cron, oms.AccessPoint.create_push_consumer)
    taken = {name for call in calls for name in inspect.signature(call).parameters}
    taken |= {*TaskOptions.__annotations__, *SendOptions.__annotations__}
    assert {ours for _, ours, _ in KEYWORDS} <= taken | MessageFields.__annotations__.keys() | {"cron"}


def test_the_advice_fits_the_call(mq):
    with pytest.raises(TypeError, match=r"receive\(\) got an unexpected keyword argument 'group_id'. Write group="):
        mq.receive("jobs", group_id="a")
    with pytest.raises(TypeError, match=r"Write retry=oms\.Backoff\(max_delivery"):
        mq.create_pull_consumer("jobs", max_retries=3)
    with pytest.raises(TypeError, match="Write max_processing="):
        mq.create_push_consumer(time_limit=3)
    with pytest.raises(TypeError, match="It takes linger, batch_bytes"):
        mq.create_producer(time_limit=3)
    with pytest.raises(TypeError, match="ACCOUNT_KEY"):
        oms.connect("memory://", password="secret")


def test_a_decorated_function_keeps_its_signature_and_its_own_errors():
    @explains_keywords
    def listen(queue, *, retry=None):
        return queue + 1

    assert (listen(1), list(inspect.signature(listen).parameters)) == (2, ["queue", "retry"])
    with pytest.raises(TypeError, match=r"Write retry=oms\.Backoff") as raised:
        listen(max_retries=3)
    assert raised.value.__context__ is None
    with pytest.raises(TypeError, match="can only concatenate"):
        listen("text", retry=3)


def test_their_attributes_are_missing_and_say_what_to_write(mq):
    result = mq.send("jobs", "x")
    message = next(mq.receive("jobs"))
    objects = {"connection": mq, "producer": mq.create_producer(), "message": message, "result": result}
    task = oms.App("memory://never-opened").task(len)
    objects |= {"task": task, "step": task.step(""), "handle": task.handle("id")}
    for owner, value in objects.items():
        for words, step in ATTRIBUTES[owner].items():
            for word in words.split():
                assert not hasattr(value, word)
                assert not hasattr(type(value), word)
                assert word not in dir(value)
                with pytest.raises(AttributeError) as raised:
                    getattr(value, word)
                assert str(raised.value).endswith(f"has no attribute {word!r}. {step}")


def test_programs_may_still_use_their_words_and_mock_our_classes(mq):
    mq.publish = mq.send
    assert mq.publish("jobs", "x").offset == 0
    assert "publish" in dir(mq)
    assert mock.create_autospec(oms.AccessPoint, instance=True).send("jobs", "x")
    assert inspect.getmembers(oms.Message)


async def test_connect_may_be_awaited(tmp_path):
    mq = await openmessaging.connect(f"memory://{tmp_path.name}")
    assert mq.current_state is oms.ServiceState.STARTED
    await mq.close()


def test_a_priority_out_of_range_is_ignored_with_one_warning(mq, caplog):
    packer._warn_of_priority.cache_clear()
    with caplog.at_level(logging.WARNING, "openmessaging"):
        for priority in (None, 1, 5, 10):
            mq.send("fine", "x", priority=priority)
        assert not caplog.records
        for priority in (0, 11, 0, 255):
            mq.send("jobs", "x", priority=priority)
    assert [text.partition(" is ignored")[0] for text in caplog.messages] == [
        "a priority under 1",
        "a priority over 10",
    ]
    assert {message.extension_header.priority for message in mq.receive("jobs", timeout=0)} == {5}


@pytest.mark.parametrize(
    ("call", "theirs", "ours"),
    [
        ("task", "bind", "current_job"),
        ("task", "acks_late", "Leave it out"),
        ("task", "ignore_result", "kept for a day"),
        ("task", "max_retries", "Write retry="),
        ("using", "task_id", "job_id="),
        ("using", "link_error", "on_failure"),
        ("using", "chord", "jobs.group"),
        ("cron", "expires", "Write ttl="),
        ("cron", "schedule", "Write cron="),
    ],
)
def test_an_unknown_option_of_a_task_names_ours(call, theirs, ours):
    app = oms.App("memory://never-opened")
    with pytest.raises(TypeError, match=ours):
        getattr(app.task(len) if call == "using" else app, call)(**{theirs: 1})


def test_users_of_tasks_are_not_sent_to_listeners():
    words = [word for theirs, _, _ in KEYWORDS for word in theirs.split()]
    for known in (["name", "on_error", *TaskOptions.__annotations__], SendOptions.__annotations__):
        texts = [keyword_advice(word, known) for word in words if word not in known]
        assert [text for text in texts if re.search("listener|first argument|Depends", text)] == []
    for word in ("task", "shared_task", "chain", "chord"):
        with pytest.raises(AttributeError, match=r"@app\.task|task\.step"):
            getattr(openmessaging, word)
