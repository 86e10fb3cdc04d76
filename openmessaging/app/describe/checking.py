"""The check of an app against a system: all features, rights and guarantees that it lacks there, at once."""

from __future__ import annotations

import logging
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from msgspec.structs import replace

from openmessaging.app.declare.listener import Listener
from openmessaging.app.describe.feature_calls import STEPS, Hint, feature_calls
from openmessaging.app.describe.own_queues import of_schedule_owners, of_shared_state, uses_of_relays, uses_of_state
from openmessaging.app.run.providing import allow_ordered_runs, name_task_queues
from openmessaging.app.run.results import has_messages
from openmessaging.app.run.state import lack_of_support
from openmessaging.drivers.checking import not_checked
from openmessaging.model.access_point import UPGRADE_AT, UpgradeTime
from openmessaging.model.arguments.keywords import settings_for
from openmessaging.model.destination import is_pattern, split_name
from openmessaging.model.driver.checking import NotChecked, Problem, Unanswered, Use
from openmessaging.model.driver.ranges import capped, group_out_of_range
from openmessaging.model.errors import (
    Code,
    OMSRuntimeException,
    OMSUnsupportException,
)
from openmessaging.model.formats.window_checkpoint import has_exact_windows
from openmessaging.model.headers import DEFAULT_PRIORITY
from openmessaging.model.spi import Capability, Driver, GroupConfig, Traits, capabilities_of, next_step_for
from openmessaging.runtime.advice import advice_for, can_emulate
from openmessaging.runtime.aio.access_point import AccessPoint, connect
from openmessaging.runtime.aio.consuming.consumer import matches
from openmessaging.runtime.aio.requesting import mailboxes
from openmessaging.runtime.requirements import allow_schedules
from openmessaging.runtime.timing import check_backoff, check_max_delay
from openmessaging.tasks.store import queues as job_queues

if TYPE_CHECKING:
    from openmessaging.app.declare.declared import Declared
    from openmessaging.app.declare.selection import Selection
    from openmessaging.tasks.definition import TaskDefinition

logger = logging.getLogger("openmessaging.app")
SEE_ALL = "`oms check MODULE:APP --url URL` shows this list without starting anything"
_REPEAT_SAFELY = "If you use steps, make their tasks safe to repeat"
_OF_SERVICE, _OF_REQUESTER = "0" * 16, "1" * 16
"""Stand-ins for the random numbers in the names of mailboxes."""


async def problems_on(app: Declared, chosen: Selection, url: str, *, is_asked: bool = False) -> list[Problem]:
    """Connect as an app would, but to a certain URL, and list its problems there. Raises the errors of connecting."""
    attributes = {**(app.attributes or {}), UPGRADE_AT: UpgradeTime.FIRST_WRITE}
    access_point = allow_schedules(connect(url, attributes, namespace=app.namespace, emulate=app.emulate))

    async with allow_ordered_runs(app, access_point):
        await name_task_queues(app, access_point)
        missing = await missing_features(app, chosen, access_point, is_asked=is_asked)
        asked = await asked_of_system(app, chosen, access_point, is_asked=is_asked)
        return missing + list(dict.fromkeys(asked + await of_patterns(chosen, access_point)))


async def missing_features(
    app: Declared, chosen: Selection, access_point: AccessPoint, *, is_asked: bool = False
) -> list[Problem]:
    """List the features that an app needs and the system lacks.

    `is_asked` is true if the user has asked for the check, and false at a start. Any module may build chains and
    groups, so their guarantees are always listed on request, but at a start only if the source code shows a use.
    """
    driver = await access_point.get_driver()
    tasks = _tasks(app, chosen)
    has_job_table = driver.job_table is not None
    task_capabilities = job_queues.task_capabilities(driver.capabilities, driver.traits, has_job_table=has_job_table)

    found = list(_unmet_needs(_needs(app, chosen, driver.traits), driver.capabilities, driver))
    found += _unmet_needs(_needs_of_tasks(tasks), task_capabilities, driver)
    found += _invalid_settings(chosen.listeners)
    found += _beyond_limits(tasks, driver.traits)
    found += _unsupported_job_features(chosen, tasks, access_point, driver)
    found += _unsupported_services(chosen, driver)
    found += _possible_duplicates(chosen, driver)

    functions = [each.function for each in (*chosen.listeners, *chosen.services, *chosen.routes)]
    functions += [task.function for task in tasks]
    may_use_steps = is_asked
    for call in feature_calls(functions, driver.capabilities, task_capabilities):
        if call.what == STEPS:
            may_use_steps = True
        else:
            text = f"{call.place} seems to use {call.what}, which needs the feature {call.capability.value!r}"
            found.append(Hint(text, _how_to_enable(call.capability, driver)))

    if app.tasks.by_name and may_use_steps and not has_job_table:  # A job table stores each step once.
        found += _of_steps(access_point, _how_to_enable(Capability.TRANSACTIONS, driver))
    return found


def _how_to_enable(capability: Capability, driver: Driver) -> str:
    """Return the next step for a user whose system lacks a capability."""
    return advice_for(driver, next_step_for(capability, driver.enabled_by))


def _unmet_needs(
    needs: Iterable[tuple[str, Capability]], available: Container[Capability], driver: Driver
) -> Iterator[Problem]:
    """Yield a problem for each part of the app that needs a capability which is not available."""
    for who, needed in needs:
        if needed not in available:
            yield Problem(f"{who} needs the feature {needed.value!r}", _how_to_enable(needed, driver))


def _invalid_settings(listeners: Sequence[Listener]) -> Iterator[Problem]:
    """Yield a problem for each setting of a listener's group with which no system can deliver."""
    for listener in listeners:
        for setting in group_out_of_range(_config_of(listener)):
            if setting.is_fatal:
                yield Problem(f"{listener.name}: {setting.reason}", setting.next_step or "Give a value in that range")


def _config_of(listener: Listener) -> GroupConfig:
    retry = capped(listener.retry)
    return GroupConfig(listener.start, listener.order, listener.invisible_time, retry, filter=listener.filter)


def _unsupported_job_features(
    chosen: Selection, tasks: Sequence[TaskDefinition], access_point: AccessPoint, driver: Driver
) -> list[Problem]:
    """List what the system cannot store for tasks and listeners, such as results, limits and debouncing."""
    refusals = [lack_of_support(each, access_point) for each in chosen.listeners]

    tasks_keep_results = any(each.has_tasks and each.keep_results for each in chosen.listeners)
    if tasks_keep_results:
        refusals.append(job_queues.obstacle_to_tasks(access_point))

    is_emulated = driver.job_table is None and not job_queues.has_job_store(access_point, driver)
    if is_emulated:
        refusals += _refusals_of_emulation(tasks)

    return [Problem(each.reason, each.next_step) for each in refusals if each is not None]


def _unsupported_services(chosen: Selection, driver: Driver) -> list[Problem]:
    """List the services, if the system has no way to deliver their replies."""
    capabilities = driver.capabilities
    can_reply = Capability.MAILBOX in capabilities or {Capability.ADMIN, Capability.BROWSE} <= capabilities
    if can_reply:
        return []

    step = "Use a system that has request and reply; see the table of systems"
    return [Problem(f"the service {each.name} needs request and reply", step) for each in chosen.services]


def _possible_duplicates(chosen: Selection, driver: Driver) -> Iterator[Problem]:
    """Yield warnings for the listeners and windows whose results may be sent twice after a crash."""
    if Capability.TRANSACTIONS not in driver.capabilities:
        senders = [each.name for each in chosen.listeners if _sends(each)]
        if senders:
            text = f"the results of {', '.join(senders)} are sent before the acknowledgement, and twice after a crash"
            yield Problem(text, _how_to_enable(Capability.TRANSACTIONS, driver), fatal=False)

    if chosen.windows and not has_exact_windows(driver.capabilities, driver.fences):
        names = ", ".join(each.name for each in chosen.windows)
        text = f"the results of the windows {names} may be sent twice after a crash, with the same message ids"
        step = "Drop repeats by id, or use a system with transactions and deduplication"
        if can_emulate(driver, Capability.UNIQUE):
            step += ", which emulate= may add"
        yield Problem(text, step, fatal=False)


def _of_steps(access_point: AccessPoint, for_transactions: str) -> list[Problem]:
    """Say what holds for steps where that is less than exactly once."""
    if job_queues.obstacle_to_tasks(access_point):
        text = "steps (then, group, on_failure) are refused, as tasks cannot keep results here"
        return [Problem(text, "If you need them, let each task enqueue the next", fatal=False)]

    has_state_url = access_point._for_state() is not access_point
    if has_state_url:  # Every start is checked there, so a step that is enqueued twice runs once.
        return []

    twice = "the next step, also the one after a group, may be enqueued twice"
    if Capability.TRANSACTIONS not in access_point.capabilities:
        return [Problem(f"if a worker dies between two steps, none is lost, but {twice}", for_transactions, False)]
    if Capability.TRANSACTIONS in access_point.emulated:
        text = f"if a worker dies within an emulated transaction, no step is lost, but {twice}"
        return [Problem(text, _REPEAT_SAFELY, fatal=False)]
    return []


def _tasks(app: Declared, chosen: Selection) -> list[TaskDefinition]:
    queues = {each.queues[0] for each in chosen.listeners if each.has_tasks}
    return [each for each in app.tasks.by_name.values() if not queues.isdisjoint(each.queues)]


def _refusals_of_emulation(tasks: Sequence[TaskDefinition]) -> Iterator[OMSUnsupportException]:
    for option in ("limit", "debounce"):
        if names := [each.name for each in tasks if getattr(each.options, option)]:
            yield job_queues.needs_job_store(option, f"the {option} of {', '.join(names)}")


def _beyond_limits(tasks: Sequence[TaskDefinition], traits: Traits) -> Iterator[Problem]:
    for task in tasks:
        try:
            check_max_delay(task.options.delay or 0.0, traits.max_delay)
            check_backoff(task.options.retry, traits.max_lease)
        except OMSUnsupportException as failure:
            yield Problem(f"the task {task.name}: {failure.reason}", failure.next_step)


def _needs_of_tasks(tasks: Sequence[TaskDefinition]) -> Iterator[tuple[str, Capability]]:
    delayed = [each.name for each in tasks if each.options.delay]
    ranked = [each.name for each in tasks if each.options.priority not in (None, DEFAULT_PRIORITY)]
    for names, capability in ((delayed, Capability.DELAY), (ranked, Capability.PRIORITY)):
        if names:
            more = f" and {len(names) - 3} more" if len(names) > 3 else ""
            yield f"{capability}= of {', '.join(names[:3])}{more}", capability


def _needs(app: Declared, chosen: Selection, traits: Traits) -> Iterator[tuple[str, Capability]]:
    yield from (("`requires`", each) for each in sorted(capabilities_of(app.requires, "requires")))
    yield from ((f"the declared queue {name}", Capability.ADMIN) for name in app.queues)
    yield from ((f"the schedule {name}", Capability.SCHEDULE) for name in app.schedules)
    yield from ((f"the route {each.title}", Capability.ROUTING) for each in app.routes)
    for capability in (Capability.UNIQUE, Capability.TRANSACTIONS):
        yield from ((f"the relay of {each.queue}", capability) for each in chosen.relays)
    for capability in (Capability.BROWSE, Capability.ADMIN):
        yield from ((f"the window {each.name}", capability) for each in chosen.windows)
    for listener in chosen.listeners:
        suffix = traits.key_order_suffix
        is_ordered = suffix is not None and all(queue.endswith(suffix) for queue in listener.queues)
        settings = [
            ("order", listener.order == "key" and not is_ordered, [Capability.KEY_ORDER]),
            ("filter", listener.filter, [Capability.FILTER]),
            ("start", listener.start not in ("earliest", "latest"), [Capability.SEEK]),
            ("rate_limit", listener.rate_limit is not None, [Capability.RATE_LIMIT]),
            ("keep_results", listener.keep_results is not None and not listener.has_tasks, sorted(job_queues.NEEDED)),
        ]
        for setting, is_set, capabilities in settings:
            if is_set:
                yield from ((f"{setting}= of {listener.name}", each) for each in capabilities)
        if any(map(is_pattern, listener.queues)):
            yield f"the `*` in a queue of {listener.name}", Capability.ADMIN


def _sends(listener: Listener) -> bool:
    return listener.sends_to is not None or has_messages(listener.signature.result)


async def asked_of_system(
    app: Declared, chosen: Selection, access_point: AccessPoint, *, is_asked: bool = False
) -> list[Problem]:
    """List the problems that the system reports: rights, settings, and queues and groups that others made."""
    full = access_point.full
    uses = [
        Use(full(queue), settings=settings_for(access_point._settings_key, settings), partitions=partitions)
        for queue, (partitions, settings) in app.queues.items()
    ]
    uses += _uses_of([_as_used(each, app) for each in chosen.listeners], access_point)
    uses += [Use(full(queue), sends=True) for queue in app.tasks.queues]
    uses += [Use(full(each.queue), group=each.group) for each in chosen.services]
    own, found = await uses_of_relays(chosen, access_point)
    uses += own
    uses += [Use(full(each.checkpoint_queue), sends=True, settings={}) for each in chosen.windows]

    state_point = access_point._for_state()
    state_uses, unknown = await uses_of_state(app, chosen, access_point)
    found += unknown
    if state_point is access_point:
        uses += state_uses
    else:
        found += await _ask(state_uses, state_point)

    found += await _of_other_systems(app, chosen, access_point, is_asked)
    targets = [each.queue for each in app.publishers] + [queue for queue, _, _ in app.schedules.values()]
    targets += [queue for route in app.routes for queue in route.targets]
    targets += [queue for each in chosen.windows for queue in (each.sends_to, each.late_queue, each.invalid_queue)]
    uses += [use for queue in dict.fromkeys(map(full, targets)) if (use := Use(queue, sends=True)) not in uses]
    found += await _ask(uses, access_point) + await _of_mailboxes(chosen, access_point)
    found += await of_shared_state(app, chosen, access_point)
    if is_asked:  # A start logs that itself.
        found += await of_schedule_owners(app, access_point)
    return list(dict.fromkeys(found))


async def of_patterns(chosen: Selection, access_point: AccessPoint) -> list[Problem]:
    """List the problems of the queues that listeners with a `*` match now."""
    if Capability.ADMIN not in access_point.capabilities:  # reported as a missing feature
        return []
    driver = await access_point.get_driver()
    found: list[Problem] = []
    for listener in chosen.listeners:
        for pattern in map(access_point.full, filter(is_pattern, listener.queues)):
            try:
                queues = [each for each in await driver.list_queues(split_name(pattern)[0]) if matches(pattern, each)]
            except OMSRuntimeException as failure:
                found.append(not_checked([pattern], failure))
            else:
                found += await _ask(_uses_of([replace(listener, queues=tuple(queues))], access_point), access_point)
    return found


async def _of_other_systems(
    app: Declared, chosen: Selection, access_point: AccessPoint, is_asked: bool
) -> list[Problem]:
    """List the problems that our own broker cannot have."""
    if access_point.is_own:
        return []

    from openmessaging.app.describe import delays, stored_queues  # Our own broker needs none of it.

    found = []
    for listener in chosen.listeners:
        found += await stored_queues.problems_of(listener, access_point, is_asked=is_asked)

    if tasks := _tasks(app, chosen):
        found += await delays.problems_of(tasks, access_point, is_asked=is_asked)
    if is_asked and any(each.keep_results is not None for each in chosen.listeners):
        found += await stored_queues.of_results_in_streams(await access_point.get_driver())
    return found


def _as_used(listener: Listener, app: Declared) -> Listener:
    """The listener to check. For a queue of tasks, it has the retry policy of the task with the most attempts."""
    if not listener.has_tasks:
        return listener
    retries = [each.options.retry for each in app.tasks.by_name.values() if listener.queues[0] in each.queues]
    return replace(listener, retry=max(retries, key=lambda each: each.max_delivery))


async def _of_mailboxes(chosen: Selection, access_point: AccessPoint) -> list[Problem]:
    """List the problems of the queues that services and their callers need where the system has no mailboxes.

    Those of the callers are not fatal: an account that only replies need not be able to create them.
    """
    has = access_point.capabilities
    if not chosen.services or Capability.MAILBOX in has or not {Capability.ADMIN, Capability.BROWSE} <= has:
        return []
    names = [mailboxes.address_of(_OF_SERVICE, (access_point.full(each.queue), each.group)) for each in chosen.services]
    uses = [Use(name, settings=dict(mailboxes.SETTINGS)) for name in names]
    uses.append(Use(mailboxes.address_of(_OF_REQUESTER), sends=True, settings=dict(mailboxes.SETTINGS)))
    found: list[Problem] = []
    for each in await _ask(uses, access_point):
        if isinstance(each, NotChecked):
            found.append(replace(each, reason=each.reason.replace(_OF_SERVICE, "*").replace(_OF_REQUESTER, "*")))
            continue
        for number in (_OF_SERVICE, _OF_REQUESTER):
            if number in each.reason:  # the others are about the system as a whole
                reason, step = (text.replace(number, "*") for text in (each.reason, each.next_step))
                found.append(Problem(reason, f"{step}. {mailboxes.RIGHTS}", each.fatal and number == _OF_SERVICE))
    return found


async def results_would_fail(chosen: Selection, access_point: AccessPoint) -> bool:
    """Return whether listeners could receive, but the system is certain to refuse their results.

    One that cannot even receive fails when it subscribes, with the system's own error.
    """
    uses = _uses_of([each for each in chosen.listeners if _sends(each)], access_point)
    if not uses or not any(each.fatal for each in await _ask(uses, access_point)):
        return False
    receiving = [replace(use, transactional=False) for use in uses if use.group is not None]
    return not any(each.fatal or isinstance(each, Unanswered) for each in await _ask(receiving, access_point))


def _uses_of(listeners: Sequence[Listener], access_point: AccessPoint) -> list[Use]:
    uses = []
    for listener in listeners:
        config = _config_of(listener)
        commits = _sends(listener) or (listener.has_tasks and listener.keep_results is not None)
        uses += [
            Use(access_point.full(each), group=listener.group, config=config, transactional=commits)
            for each in listener.queues
            if not is_pattern(each)
        ]
    targets = [access_point.full(each.sends_to) for each in listeners if each.sends_to is not None]
    return uses + [Use(queue, sends=True) for queue in dict.fromkeys(targets)]


async def _ask(uses: Sequence[Use], access_point: AccessPoint) -> list[Problem]:
    driver = await access_point.get_driver()
    try:
        problems = dict.fromkeys(await driver.check_uses(uses))
    except OMSRuntimeException as failure:
        return [not_checked(["rights and settings"], failure)]
    return [replace(each, next_step=advice_for(driver, each.next_step)) for each in problems]


def without_unchecked(problems: Sequence[Problem]) -> list[Problem]:
    """Return the problems that count at a start, and log in one line what was not checked."""
    if unchecked := [each for each in problems if isinstance(each, NotChecked)]:
        unanswered = [each for each in unchecked if isinstance(each, Unanswered)]
        level = logging.WARNING if unanswered else logging.INFO
        logger.log(level, "%s. `oms check` lists all that was not checked", (unanswered or unchecked)[0].reason)
    return [each for each in problems if not isinstance(each, NotChecked)]


def refusal(url: str, problems: Sequence[Problem]) -> OMSUnsupportException:
    """Build the error of a start that is refused, with all the app's problems."""
    reason = f"the app cannot run on {url}:{_lines(problems)}"
    return OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=SEE_ALL, field="requires")


@contextmanager
def naming_all(url: str, problems: Sequence[Problem]) -> Iterator[None]:
    """Add the app's other problems to an error that the block raises. It keeps its class and code."""
    try:
        yield
    except OMSRuntimeException as failure:
        if len(problems) < 2 or not any(each.fatal for each in problems):
            raise
        reason = f"{failure.reason}. {failure.next_step}\nAll that the app lacks on {url}:{_lines(problems)}"
        whole = failure.standard_class()(
            failure.code, reason, next_step=SEE_ALL, field=failure.field, kind=failure.kind
        )
        raise whole from failure


def _lines(problems: Sequence[Problem]) -> str:
    return "".join(f"\n- {each.reason}. {each.next_step}" for each in problems)


def log(problems: Sequence[Problem]) -> None:
    """Log the problems of an app that runs nevertheless."""
    for each in problems:
        logger.log(logging.ERROR if each.fatal else logging.WARNING, "%s. %s", each.reason, each.next_step)
