"""The commands that change chosen tasks: `retry`, `cancel`, `hold` and `release`.

Each is tried out in a `Preview` first. So a refusal changes nothing, and the dependents can be listed.
"""

from __future__ import annotations

import asyncio
from argparse import Namespace
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TypeVar

from durable_queue import DurableQueue, Preview, StoredTask, TaskNotFoundError, TaskStateError, TaskStatus
from durable_queue._command.operate.causes import held_among, to_release
from durable_queue._command.operate.output import (
    Output,
    Row,
    StateCell,
    cause_id,
    describe_needs,
    describe_refusal,
    name_of,
    related_ids,
    state_of,
    warn,
)
from durable_queue._command.operate.shell_jobs import (
    given_name,
)
from durable_queue._command.operate.store import CommandError, Store
from durable_queue._core import holding
from durable_queue._core.transaction import Transaction
from durable_queue._core.trees import reach, walk
from durable_queue._operator.display import describe_count

_T = TypeVar("_T")

_BATCH = 500
"""How many calls are made at once; they share the consumer's polls and writes."""

_MAX_ROWS = 20


async def retry(store: Store, options: Namespace, out: Output) -> int:
    """Reopen tasks and, unless ``--alone`` is given, their dependents; return 1 if some of many were refused."""
    if options.causes and options.alone:
        raise CommandError("--causes also retries what the causes have ended; leave out --alone")
    tasks = await _named(store, options, "failed")
    if not tasks:
        statuses = [TaskStatus.FAILED] if options.failed else [TaskStatus.FAILED, TaskStatus.CANCELLED]
        tasks = [task async for task in store.walk(statuses, type=options.type)]
    preview, planned = store.queue.preview(), []
    how = {"dependents": not options.alone, "fresh": options.fresh, "causes": options.causes}

    async def plan(task_id: str) -> None:
        if task_id not in preview.changes:
            planned.append(await preview.retry(task_id, **how))

    _, refused = await _call_each(plan, [task.id for task in tasks], at_once=1)
    if refused and options.tasks:
        task_id, error = next(iter(refused.items()))
        message = await _with_names(store, task_id, error)
        raise CommandError(f"{message}. Nothing was changed. See:", await store.command_on("why", [task_id]))
    before = await store.records.get_many(preview.changes)
    is_consumed = await store.queue.consumer() is not None
    if planned and not options.dry_run:
        async with store.writing() as (queue, _):
            refused |= (await _call_each(partial(queue.retry, **how), planned))[1]
    reported = await _report(store, options, out, preview, before=before, without=refused)
    # A parent may end at once, and its old children are cancelled by --fresh.
    changed = [task for task in reported if not (task.status.is_terminal or task.cancel_requested)]
    if options.fresh:
        changed.sort(key=lambda task: task.id in planned[-1:])
    count = describe_count(len(changed), store.noun)
    if not changed:
        out.say("no handler has to run" if reported else "nothing to retry")
    elif options.dry_run:
        out.say(f"would retry {count}")
    elif held := await held_among(store, changed):
        ids = await to_release(store, held)
        which = "it" if len(held) == 1 else "them"
        if len(ids) > _MAX_ROWS:
            which = f"the first {_MAX_ROWS}" if len(ids) == len(held) else "some of them"
        out.say(f"retried {count}; still held: {describe_count(len(held), store.noun)}. To release {which}:")
        out.command(await store.command_on("release", ids[:_MAX_ROWS]))
    else:
        await _say_what_follows(store, options, out, f"{count} will run", changed, is_consumed=is_consumed)
    return await _warn_of(store, refused)


async def cancel(store: Store, options: Namespace, out: Output) -> int:
    """Cancel tasks; return 1 if a named one has completed or failed, and nothing in its tree is unfinished."""
    tasks, preview = await _named(store, options), store.queue.preview()
    # The queue answers False for a task that has ended, whatever it does to its tree.
    tx = Transaction(store.records, datetime.now(UTC))
    ended = [task for task in tasks if task.status.is_terminal and task.depends_on]
    below = {
        task.id: [one.id for one in (await reach(tx, [task])).tasks if not one.status.is_terminal]
        for task in ended
    }

    async def call(queue: DurableQueue | Preview) -> tuple[list[str], dict[str, Exception]]:
        ids = [task.id for task in tasks]
        if options.group is not None:
            await queue.cancel_group(options.group)
            if options.force:
                ids = [task.id async for task in store.walk([TaskStatus.RUNNING])]
        if isinstance(queue, Preview):
            answers, refused = await _call_each(queue.cancel, ids, at_once=1)
        else:
            answers, refused = await _call_each(partial(queue.cancel, force=options.force), ids)
        for task in tasks:
            if answers.get(task.id) is False and not below.get(task.id):
                refused[task.id] = TaskStateError(f"{name_of(task)} has ended already")
        return ids, refused

    ids, refused = await call(preview)
    before = await store.records.get_many({*preview.changes, *ids}.union(*below.values()))
    is_consumed = await store.queue.consumer() is not None
    if not options.dry_run and any(not task.status.is_terminal for task in before.values()):
        refused = (await store.change(call))[1]
    changed = await _report(store, options, out, preview, before=before, without=refused)
    count = describe_count(sum(task.status is TaskStatus.CANCELLED for task in changed), store.noun)
    text = f"{'would cancel' if options.dry_run else 'cancelled'} {count}"
    after = [preview.changes.get(one) or task for one, task in before.items() if one not in refused]
    if running := sum(task.status is TaskStatus.RUNNING for task in after):
        are, were = ("is", "was") if running == 1 else ("are", "were")
        if not is_consumed and not any(task.hand_off_reference for task in after):
            will = "would" if options.dry_run else "will"
            text += f"; {running:,} {were} interrupted and {will} end at the next start"
        else:
            text += f"; {running:,} {are} running and {'would be' if options.dry_run else were} asked to stop"
    out.say(text)
    return await _warn_of(store, refused)


async def hold(store: Store, options: Namespace, out: Output) -> int:
    """Hold tasks; return 1 if a named one has ended with its whole tree."""
    tasks, group = await _named(store, options), options.group
    ids, preview = [task.id for task in tasks], store.queue.preview()
    count, refused = await _call_for(preview.hold, ids, group, at_once=1)
    before = await store.records.get_many(preview.changes)
    running = await _interruptible(store, ids, group) if options.interrupt else []
    if (preview.changes or running) and not options.dry_run:
        async with store.writing() as (queue, _):
            count, refused = await _call_for(partial(queue.hold, interrupt=options.interrupt), ids, group)
    await _report(store, options, out, preview, before=before, without=refused, stopped=running)
    text = f"{'would hold' if options.dry_run else 'held'} {describe_count(count, store.noun)}"
    if running:
        are, were = ("is", "was") if len(running) == 1 else ("are", "were")
        text += (
            f"; {len(running):,} {are} running and {'would be' if options.dry_run else were} asked to stop"
        )
    out.say(text)
    return await _warn_of(store, refused | await _too_late(store, tasks, preview))


async def _interruptible(store: Store, ids: Sequence[str], group: str | None) -> list[str]:
    """Return the ids of the tasks whose handlers a hold would interrupt, those that are held already included."""
    if await store.queue.consumer() is None:
        return []
    tx, running = Transaction(store.records, datetime.now(UTC)), set()
    for task_id in ids if group is None else [None]:
        running.update((await holding.hold(tx, task_id, group))[1])
    return [task.id for task in (await tx.get_many(running)).values() if task.hand_off_reference is None]


async def release(store: Store, options: Namespace, out: Output) -> int:
    """Release tasks; return 1 if a named one has ended with its whole tree."""
    tasks, group = await _named(store, options, "all"), options.group
    ids, preview = [task.id for task in tasks], store.queue.preview()
    if options.all:
        # Not the parked ones: the consumer would park them again.
        held = [task async for task in store.walk(type=options.type, held=True) if holding.is_held(task)]
        group, plan = None, store.queue.preview()
        # One call frees a whole tree.
        for task in sorted(held, key=lambda task: task.held_with_owner):
            with suppress(TaskNotFoundError):
                if task.id not in plan.changes and (await plan.release(task.id) or task.id in plan.changes):
                    ids.append(task.id)
    count, refused = await _call_for(preview.release, ids, group, at_once=1)
    before = await store.records.get_many(preview.changes)
    is_consumed = await store.queue.consumer() is not None
    if preview.changes and not options.dry_run:
        async with store.writing() as (queue, _):
            count, refused = await _call_for(queue.release, ids, group)
    changed = await _report(store, options, out, preview, before=before, without=refused)
    text = f"{'would release' if options.dry_run else 'released'} {describe_count(count, store.noun)}"
    # The last is the one to follow.
    active = [task for task in changed if not task.status.is_terminal][::-1]
    if active and not options.dry_run:
        await _say_what_follows(
            store, options, out, f"{text}, which can run", active, is_consumed=is_consumed
        )
    else:
        out.say(text)
    return await _warn_of(store, refused | await _too_late(store, tasks, preview))


async def _call_for(
    method: Callable[..., Awaitable[int]], ids: Sequence[str], group: str | None, *, at_once: int = _BATCH
) -> tuple[int, dict[str, Exception]]:
    """Hold or release a group or else some tasks, and return the count and the refusals."""
    if group is not None:
        return await method(group=group), {}
    answers, refused = await _call_each(method, ids, at_once=at_once)
    return sum(answers.values()), refused


async def _too_late(store: Store, tasks: Sequence[StoredTask], preview: Preview) -> dict[str, Exception]:
    """Return a refusal for each task that has ended, and has neither an unfinished tree nor held spawns."""
    refused: dict[str, Exception] = {}
    for task in tasks:
        if task.status.is_terminal and task.id not in preview.changes and not task.held_spawns:
            below = walk(store.records, [task])
            if not any(
                [
                    one.held_spawns or one.id in preview.changes or not one.status.is_terminal
                    async for one in below
                ]
            ):
                refused[task.id] = TaskStateError(f"{name_of(task)} has ended already")
    return refused


async def _named(store: Store, options: Namespace, flag: str | None = None) -> list[StoredTask]:
    """Check how the tasks are chosen, and return those given as TASK; `flag` is the option that chooses many."""
    has_flag = flag is not None and getattr(options, flag)
    if bool(options.tasks) == (has_flag or options.group is not None):
        raise CommandError(
            f"{options.command} takes either names of tasks, or {f'--{flag} or ' if flag else ''}--group"
        )
    if flag is not None and options.type is not None and not has_flag:
        raise CommandError(f"--type needs --{flag}")
    await store.select_group(options.group)
    tasks = [await store.find(text) for text in options.tasks]
    return list({task.id: task for task in tasks}.values())


async def _call_each(
    call: Callable[[str], Awaitable[_T]], ids: Sequence[str], *, at_once: int = _BATCH
) -> tuple[dict[str, _T], dict[str, Exception]]:
    """Return the answers and the refusals by id. Refused calls are repeated, since a later call may allow them."""
    answers: dict[str, _T] = {}
    while True:
        refused: dict[str, Exception] = {}
        for start in range(0, len(ids), at_once):
            batch = ids[start : start + at_once]
            results = await asyncio.gather(*map(call, batch), return_exceptions=True)
            for task_id, result in zip(batch, results, strict=True):
                if isinstance(result, TaskStateError | TaskNotFoundError):
                    refused[task_id] = result
                elif not isinstance(result, BaseException):
                    answers[task_id] = result
            for task_id, result in zip(batch, results, strict=True):
                if isinstance(result, BaseException) and task_id not in refused:
                    if answers and at_once > 1:
                        result.add_note(
                            f"The command has taken effect for {describe_count(len(answers), 'other task')}."
                        )
                    raise result
        if len(refused) in (0, len(ids)):
            return answers, refused
        ids = list(refused)


async def _report(
    store: Store,
    options: Namespace,
    out: Output,
    preview: Preview,
    *,
    before: Mapping[str, StoredTask],
    without: Collection[str],
    stopped: Collection[str] = (),
) -> list[StoredTask]:
    """Print the changes of a preview, and return the changed records; `stopped` are the ids of interrupted tasks."""
    after = {
        one: task for one, task in preview.changes.items() if task and one in before and one not in without
    }
    # Not the children that --fresh has only detached.
    changed = [
        task
        for task in after.values()
        if task.parent_id == before[task.id].parent_id or task != before[task.id]
    ]
    for task in changed:
        out.record(
            {
                "id": task.id,
                "name": given_name(task),
                "from": before[task.id].status.value,
                "to": task.status.value,
                "held": task.held,
                "cancelRequested": task.cancel_requested,
                "dryRun": options.dry_run,
            }
        )
    listed = changed if options.dry_run or not options.group else []
    # The tasks of a large tree are counted by type, so that they do not hide the others.
    folded = [task for task in listed if task.is_owned] if len(listed) > _MAX_ROWS else []
    single = [task for task in listed if not (folded and task.is_owned)]
    shown = single if options.dry_run else single[:_MAX_ROWS]
    related = await store.records.get_many(related_ids(shown)) | after

    def outcome(task: StoredTask, *, is_folded: bool = False) -> str:
        state = state_of(task)
        if state == "running" and task.id in stopped:
            return "asked to stop, then held"
        if state == "running":
            return "asked to stop" if task.cancel_requested else "running, then held" if task.held else state
        if is_folded:
            return state
        if state == "waiting":
            return f"waits for {describe_needs(task, related)}"
        if state in ("pending", "retrying", "postponed"):
            return out.note(task, related, has_consumer=True)
        return state

    def row(name: str, task: StoredTask, to: str) -> Row:
        return name, StateCell(state_of(before[task.id])), f"-> {to}"

    alike = defaultdict(list)
    for task in folded:
        alike[task.type, state_of(before[task.id]), outcome(task, is_folded=True)].append(task)
    rows = [row(name_of(task), task, outcome(task)) for task in shown]
    for (kind, _, to), (first, *others) in alike.items():
        rows.append(row(f"{len(others) + 1:,} of type {kind}" if others else name_of(first), first, to))
    out.table(rows)
    if len(shown) < len(single):
        out.say(f"and {len(single) - len(shown):,} more")
    return changed


async def _say_what_follows(
    store: Store,
    options: Namespace,
    out: Output,
    text: str,
    changed: Sequence[StoredTask],
    *,
    is_consumed: bool,
) -> None:
    if is_consumed:
        last = [changed[-1].id] if len(options.tasks) == 1 else []
        group = [f"--group={options.group}"] if options.group else []
        text, command = f"{text}; follow with:", await store.command_on("watch", last, *group)
    elif run := store.run_command(changed[0]):
        text, command = f"{text} with:", run
    else:
        out.say(f"{text} once the program is started: {store.describe_consumer(None)}")
        return
    if len(out.terminal.wrap(f"{text} {command}")) == 1:
        out.say(f"{text} {command}")
    else:
        out.say(text)
        out.command(command)


async def _with_names(store: Store, task_id: str, error: Exception) -> str:
    """Return the library's refusal with names instead of the ids of a task and its dependencies."""
    text, task = describe_refusal(error), await store.queue.get_task(task_id)
    ids = [task_id, *task.depends_on, cause_id(task) or task_id, task.parent_id or task_id] if task else []
    for one, name in (await store.names([one for one in ids if repr(one) in text])).items():
        text = text.replace(f"task {one!r}", repr(one)).replace(repr(one), name)
    return text


async def _warn_of(store: Store, refused: Mapping[str, Exception]) -> int:
    for task_id in list(refused)[:_MAX_ROWS]:
        warn(await _with_names(store, task_id, refused[task_id]))
    if len(refused) > _MAX_ROWS:
        warn(f"and {len(refused) - _MAX_ROWS:,} more refused")
    return int(bool(refused))
