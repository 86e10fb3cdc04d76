"""Copies a registry into another, with its ids, and compares the two."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from graphlib import CycleError, TopologicalSorter

import msgspec
from msgspec.structs import replace

from openmessaging.model.errors import OMSMessageFormatException, bad_argument
from openmessaging.schemas.contents import Contents, ManagedRegistry, Place, VersionContents
from openmessaging.schemas.definition import Definition
from openmessaging.schemas.errors import RegistryError
from openmessaging.schemas.names import canonical, context_of
from openmessaging.schemas.state import GLOBAL, MAX_ID, Settings

Stages = Callable[[str, int, int], None]
"""Is called with the name of a stage, its steps that are done, and their total."""


class Difference(msgspec.Struct, frozen=True):
    """A version or setting that the target does not have as the source has it."""

    subject: str | None
    """None for the registry's defaults."""
    version: int | None
    reason: str


class Report(msgspec.Struct):
    """The outcome of a copy."""

    subjects: int
    versions: int
    """The number of versions in the source, with the soft-deleted ones."""
    copied: int = 0
    """The versions that this run has added."""
    deleted: int = 0
    """The versions that this run has soft-deleted."""
    mode: str = ""
    """The target's default mode at the end."""
    differences: list[Difference] = []
    only_in_target: list[Place] = []
    """Such versions are left alone."""
    max_id: int = 0
    """The highest id that the source is known to have given."""
    max_id_told: bool = True
    """False if the source may have given higher ones to schemas that it has deleted permanently."""
    reserved: bool = False
    """Whether the target gives new schemas only ids above `max_id`."""


async def copy(
    source: ManagedRegistry,
    target: ManagedRegistry,
    stages: Stages,
    *,
    context: str | None = None,
    write: bool = True,
    max_id: int = 0,
) -> Report:
    """Give the target what it lacks of the source, read it again, and report what still differs.

    Nothing is written if the target uses an id or a version of the source for another schema. Otherwise the target
    first reserves every id that the source is known to have given. It is in the mode IMPORT while it lacks a version.

    Args:
        source: the registry to read.
        target: the registry to write.
        stages: is told the progress.
        context: the one of Confluent's contexts to copy. It is needed if the source has any but the default one.
        write: False only compares.
        max_id: an id that the source has given, in case it does not tell its highest.
    """
    everything = await source.contents((), partial(stages, "reading the source"))
    chosen = _chosen(everything, context)
    unlisted = await source.unlisted(everything) if _context_name(context) == "." else []
    wanted, lost = _renamed(chosen)
    lost += _unseen(chosen, unlisted)
    wanted.max_ids = {".": min(max(chosen.max_id, max_id, *unlisted), MAX_ID)}
    found = await target.contents(wanted.settings, partial(stages, "reading the target"))
    report = Report(len({subject for subject, _ in wanted.versions}), len(wanted.versions))
    report.max_id, report.max_id_told = wanted.max_id, bool(chosen.max_ids or max_id)
    conflicts = await _conflicts(wanted, found, target)
    writer = _Writer(wanted, found, target, report)
    if write and not conflicts and _differences(wanted, found, {}, complete=not lost):
        await writer.write(partial(stages, "copying"), complete=not lost)
        found = await target.contents(wanted.settings, partial(stages, "checking"))
        conflicts = await _conflicts(wanted, found, target)
    report.differences = lost + (conflicts or _differences(wanted, found, writer.refused, complete=not lost))
    report.reserved = found.max_id >= wanted.max_id
    for subject, names in wanted.unsupported.items():
        reason = f"the target has no setting {' or '.join(names)}"
        report.differences.append(Difference(subject or None, None, reason))
    report.mode = found.settings[GLOBAL].mode or ""
    report.only_in_target = sorted(found.versions.keys() - wanted.versions.keys())
    return report


def _context_name(context: str | None) -> str:
    return f".{(context or '').strip(':').removeprefix('.')}"


def _unseen(contents: Contents, unlisted: list[int]) -> list[Difference]:
    """The signs that the source has more than it lists."""
    reasons = []
    if unlisted:
        ids = ", ".join(map(str, unlisted[:10])) + (f" and {len(unlisted) - 10} more" if len(unlisted) > 10 else "")
        step = "Copy again if they are new; else let the source's user see all subjects, and raise its limits on lists"
        reasons.append(f"the source has schemas in no subject that it lists, with the ids {ids}. {step}")
    if contents.cut_short:
        step = "Raise that limit; if there are no more, register one more subject there"
        reasons.append(f"the source lists exactly 1000 subjects, which is a usual limit of its lists. {step}")
    return [Difference(None, None, reason) for reason in reasons]


def _chosen(contents: Contents, context: str | None) -> Contents:
    name, contexts = _context_name(context), contents.contexts
    step = f"Copy one at a time, each into a registry of its own, with --context and one of: {' '.join(contexts)}"
    if context is None and set(contexts) - {"."}:
        raise bad_argument("the source has contexts, each with its own ids", next_step=step)
    if name not in (".", *contexts):
        raise bad_argument(f"the source has no schemas in the context {name}", next_step=step)
    return contents.within(name)


def _renamed(contents: Contents) -> tuple[Contents, list[Difference]]:
    """The contents as the target names them, and the versions that it has no name for."""
    names, invalid = {GLOBAL: GLOBAL}, {}
    subjects = {subject for subject, _ in contents.versions} | contents.settings.keys()
    for subject in subjects - {GLOBAL}:
        try:
            name = canonical(subject)
        except RegistryError as failure:
            invalid[subject] = failure.reason
            continue
        if context_of(name)[0] or (name != subject and name in subjects):
            invalid[subject] = "the target takes this name for that of another subject"
        else:
            names[subject] = name
    settings = {names[subject]: each for subject, each in contents.settings.items() if subject in names}
    renamed, lost = Contents({}, settings, contents.unsupported), []
    latest = {subject: number for (subject, number), held in sorted(contents.versions.items()) if not held.deleted}
    for (subject, number), held in contents.versions.items():
        if subject == GLOBAL or subject in invalid:
            lost.append(Difference(subject, number, invalid.get(subject, "a subject needs a name")))
            continue
        references = tuple(
            replace(
                each,
                subject=names.get(each.subject, each.subject),
                version=latest.get(each.subject, -1) if each.version == -1 else each.version,
            )
            for each in held.definition.references
        )
        renamed.versions[names[subject], number] = replace(
            held, definition=replace(held.definition, references=references)
        )
    return renamed, lost


async def _conflicts(wanted: Contents, found: Contents, target: ManagedRegistry) -> list[Difference]:
    """The versions whose number or id the target uses for something else."""
    by_id = {held.id: held.definition for held in found.versions.values()}
    conflicts = []
    for place, held in sorted(wanted.versions.items()):
        if place in found.versions and found.versions[place].id != held.id:
            reason = f"it has the id {held.id}, and {found.versions[place].id} in the target"
            step = "If the source has deleted the subject permanently and recreated it, run `oms schema delete SUBJECT "
            step += "--permanent` on the target; else use a new registry"
        elif held.id in by_id and not await _is_same(held.definition, by_id[held.id], target):
            reason, step = f"the target has another schema under its id {held.id}", "Use a new registry"
        else:
            continue
        conflicts.append(Difference(*place, f"{reason}, so nothing is copied. {step}"))
    return conflicts


async def _is_same(one: Definition, other: Definition, target: ManagedRegistry) -> bool:
    one, other = (
        replace(each, metadata=each.metadata or None, rule_set=each.rule_set or None) for each in (one, other)
    )
    if one.text != other.text and replace(one, text=other.text) == other:
        with suppress(OMSMessageFormatException):
            ours, theirs = await target.parse(one), await target.parse(other)
            return (ours.normal_form, ours.detail) == (theirs.normal_form, theirs.detail)
    return one == other


def _differences(wanted: Contents, found: Contents, refused: dict[Place, str], complete: bool) -> list[Difference]:
    """The contents that the target lacks. `refused` has its reasons, for a subject's settings under the number 0.

    A target that lacks something, or for which `wanted` is not `complete`, is meant to be in the mode IMPORT.
    """
    differences = []
    for place, held in sorted(wanted.versions.items()):
        if place not in found.versions:
            differences.append(Difference(*place, f"id {held.id}: {refused.get(place, 'the target lacks it')}"))
        elif held.deleted != found.versions[place].deleted:
            reason = f"it is soft-deleted only in the {'source' if held.deleted else 'target'}"
            differences.append(Difference(*place, refused.get(place, reason)))
    if found.max_id < wanted.max_id and all(held.id != wanted.max_id for held in wanted.versions.values()):
        reason = f"the source has given the ids up to {wanted.max_id}, and the target has not reserved them"
        differences.append(Difference(None, None, reason))
    on_hold = (differences or not complete) and found.settings[GLOBAL].mode == "IMPORT"
    for subject, settings in sorted(wanted.settings.items()):
        for name in ("compatibility",) if on_hold and subject == GLOBAL else ("compatibility", "mode"):
            ours, theirs = getattr(settings, name), getattr(found.settings.get(subject, Settings()), name)
            if ours not in (theirs, theirs or getattr(found.implied, name)):
                reason = f"the {name} is {ours or 'not set'}, and {theirs or 'not set'} in the target"
                differences.append(Difference(subject or None, None, refused.get((subject, 0), reason)))
    return differences


def _in_order(versions: dict[Place, VersionContents]) -> list[Place]:
    """The versions, each after those that it refers to."""
    needs = {
        place: [(each.subject, each.version) for each in held.definition.references]
        for place, held in sorted(versions.items(), key=lambda item: item[1].id)
    }
    try:
        return [place for place in TopologicalSorter(needs).static_order() if place in versions]
    except CycleError as cause:
        circle = ", ".join(f"{subject} {number}" for subject, number in cause.args[1])
        step = "Delete these versions in the source"
        raise bad_argument(f"references of the source lead in a circle: {circle}", next_step=step) from None


class _Writer:
    """The changes of one run. Each can be made again, so the next run mends one that was interrupted."""

    def __init__(self, wanted: Contents, found: Contents, target: ManagedRegistry, report: Report) -> None:
        self._wanted, self._found, self._target, self._report = wanted, found, target, report
        self._modes = {subject: each.mode for subject, each in found.settings.items()}
        self.refused: dict[Place, str] = {}

    async def write(self, progress: Callable[[int, int], None], complete: bool) -> None:
        wanted, found, target = self._wanted.versions, self._found.versions, self._target
        order = _in_order(wanted)
        to_add = [at for at in order if at not in found or (found[at].deleted and not wanted[at].deleted)]
        to_delete = [at for at in reversed(order) if wanted[at].deleted and not (at in found and found[at].deleted)]
        total = len(to_add) + len(to_delete) + len(self._wanted.settings)
        await target.set_mode(None, "IMPORT")
        self._modes[GLOBAL] = "IMPORT"
        try:
            await target.reserve(self._wanted.max_id)
        except RegistryError:  # another kind of registry, which counts on from the highest id that is imported
            complete &= self._wanted.max_id <= max([self._found.max_id, *(held.id for held in wanted.values())])
        for done, place in enumerate(to_add, 1):
            self._report.copied += await self._change(place, partial(target.import_version, place, wanted[place]))
            progress(done, total)
        complete &= not self.refused
        for done, place in enumerate(to_delete, len(to_add) + 1):
            if place not in self.refused:
                self._report.deleted += await self._change(place, partial(target.delete, *place))
            progress(done, total)
        # The default mode comes last, since it may forbid the other changes.
        for done, subject in enumerate(sorted(self._wanted.settings, reverse=True), len(to_add) + len(to_delete) + 1):
            await self._configure(subject, set_mode=complete or subject != GLOBAL)
            progress(done, total)

    async def _configure(self, subject: str, set_mode: bool) -> None:
        settings, target = self._wanted.settings[subject], self._target
        if settings.compatibility != self._found.settings.get(subject, Settings()).compatibility:
            if settings.compatibility is None:
                await self._change((subject, 0), partial(target.reset_compatibility, subject))
            else:
                change = partial(target.set_compatibility, subject or None, settings.compatibility)
                await self._change((subject, 0), change)
        if set_mode and settings.mode != self._modes.get(subject):
            await self._change((subject, 0), partial(target.set_mode, subject or None, settings.mode))

    async def _change(self, place: Place, change: Callable[[], Awaitable[object]]) -> bool:
        """Make a change, for which the subject follows the default mode. Returns False if the target refuses it."""
        subject = place[0]
        try:
            if subject != GLOBAL and self._modes.get(subject):
                await self._target.set_mode(subject, None)
                self._modes[subject] = None
            await change()
        except RegistryError as failure:
            self.refused[place] = ". ".join(filter(None, (failure.reason, failure.next_step)))
            return False
        return True
