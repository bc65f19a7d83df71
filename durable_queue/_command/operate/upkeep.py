"""The commands about a file as a whole: `check`, `backup`, `purge` and `reencrypt`."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from durable_queue import DurableQueueError, TaskStatus
from durable_queue._command.operate.output import Output, describe_consumer, describe_counts
from durable_queue._command.operate.queue_file import CommandError, QueueFile
from durable_queue._command.operate.shell_jobs import (
    Journal,
    is_job,
)
from durable_queue._display import describe_count, describe_duration, describe_stopped


async def check(file: QueueFile, options: Namespace, out: Output) -> int:
    """Print one line on the queue's health, without writing; return 1 if it is damaged, blocked or over a limit."""
    if options.deep and (damage := await file.storage.find_damage()):
        return report_check(file, out, problems=[f"the file is damaged: {damage}; restore a backup"])
    now = datetime.now(UTC)
    survey, counts, consumer = (
        await file.storage.survey(now),
        await file.counts(),
        await file.queue.consumer(),
    )
    age = None if survey.ready_since is None else max(timedelta(0), now - survey.ready_since)
    problems = []
    if age is not None and options.max_age is not None and age > options.max_age:
        problems.append(f"oldest ready {file.noun} waits {describe_duration(age)}")
    if options.max_failed is not None and counts[TaskStatus.FAILED] > options.max_failed:
        problems.append(describe_count(counts[TaskStatus.FAILED], f"failed {file.noun}"))
    if options.deep:
        async for _ in file.walk():
            pass
        if file.unreadable:
            problems.append(describe_count(len(file.unreadable), "unreadable record"))
    notes: list[str] = []
    if consumer is not None and consumer.outage is not None:
        # Only a problem after a while, as for a ready task: an adaptive cluster begins without workers.
        waited = now - consumer.outage.since
        text = f"handed-off work waits {describe_duration(waited)}, because {consumer.outage.description}"
        is_late = options.max_age is not None and waited > options.max_age
        (problems if is_late else notes).append(text)
    if consumer is not None and consumer.is_stopped:
        problems.append(describe_stopped(consumer))
    else:
        notes.append(describe_consumer(consumer))
    if not problems:
        notes.insert(0, describe_counts(counts, file.noun))
    if survey.warning is not None:
        notes.append(f"warning: {survey.warning}")
    figures = {
        "counts": {status.value: count for status, count in counts.items()},
        "ready": survey.ready,
        "held": survey.held,
        "oldestReadySeconds": None if age is None else age.total_seconds(),
        "consumer": None if consumer is None else consumer.to_json(),
        "warning": survey.warning,
    }
    return report_check(file, out, problems=problems, notes=notes, figures=figures)


def report_check(
    file: QueueFile,
    out: Output,
    *,
    problems: Sequence[str],
    notes: Sequence[str] = (),
    figures: Mapping[str, Any] | None = None,
) -> int:
    """Print the line of `check` and return its exit status."""
    out.record({"file": str(file.path), "ok": not problems, "problems": problems, **(figures or {})})
    word, colour = ("NOT WELL", "red") if problems else ("OK", "green")
    out.say(f"{word} {file.path}: {'; '.join([*problems, *notes])}", colour)
    return int(bool(problems))


async def backup(file: QueueFile, options: Namespace, out: Output) -> int:
    """Write a consistent copy of the database."""
    target = options.target
    if target.is_dir():
        raise CommandError(f"{target} is a folder; name the copy, such as {target / file.database.name}")
    if target.exists() and any(one.exists() and target.samefile(one) for one in (file.path, file.database)):
        raise CommandError(f"{target} is the original; give the copy another name")
    runs, runs_copy = Journal(file.database).path, Journal(target).path
    for path in (target, runs_copy):
        if path.exists() and not options.replace:
            raise CommandError(f"{path} exists; --replace overwrites it")
    await file.storage.backup(target.absolute(), replace=options.replace)
    size = target.stat().st_size
    out.record({"file": str(file.database), "copy": str(target), "bytes": size})
    out.say(f"copied {file.database} to {target} ({_megabytes(size)})")
    if runs.exists():
        Journal(file.database).copy_to(Journal(target))
        out.say(f"copied the outcomes of jobs to {runs_copy.name}; keep both files together")
    else:
        runs_copy.unlink(missing_ok=True)
    return 0


async def purge(file: QueueFile, options: Namespace, out: Output) -> int:
    """Delete old tasks that have ended, and print which statuses were not chosen."""
    statuses = [TaskStatus(word) for word in dict.fromkeys(options.status or ["completed"])]
    newest, runs = await file.page(newest_first=True, limit=1), Journal(file.database).path
    if newest and not runs.exists() and (run := file.run_command(newest[0])):
        raise CommandError(
            f"purged jobs would run again, because {runs.name} is missing. This writes it:", run
        )
    counts, sizes = await file.queue.counts(), {}
    # An instant, because the queue takes no duration above a year.
    now = datetime.now(UTC)
    before = now - min(options.older_than, now - datetime.min.replace(tzinfo=UTC))
    if options.dry_run:
        deleted = await file.queue.preview().purge(statuses=statuses, older_than=before)
    elif not options.compact:
        deleted = await file.change(lambda queue: queue.purge(statuses=statuses, older_than=before))
    else:
        async with file.writing() as (queue, storage):
            deleted = await queue.purge(statuses=statuses, older_than=before)
            try:
                saved = await storage.compact()
            except DurableQueueError as error:
                error.add_note(f"Only --compact failed; purge deleted {describe_count(deleted, file.noun)}.")
                raise
            size = file.database.stat().st_size
            sizes = {"bytesBefore": size + saved, "bytesAfter": size}
    kept = {
        one.value: counts[one]
        for one in (TaskStatus.FAILED, TaskStatus.CANCELLED)
        if one not in statuses and counts[one]
    }
    out.record({"deleted": deleted, "kept": kept, "dryRun": options.dry_run, **sizes})
    what = describe_count(deleted, f"{' or '.join(map(str, statuses))} {file.noun}")
    shrunk = f"; {' -> '.join(map(_megabytes, sizes.values()))}" if sizes else ""
    out.say(f"{'would delete' if options.dry_run else 'deleted'} {what}{shrunk}")
    verb = "would keep" if options.dry_run else "kept"
    for word, count in kept.items():
        what = describe_count(count, f"{word} {file.noun}")
        out.say(f"{verb} {what} (--status {word} deletes {'it' if count == 1 else 'them'})")
    return 0


async def reencrypt(file: QueueFile, options: Namespace, out: Output) -> int:
    """Move all that is stored to the first key."""
    if file.is_jobs_file or any(map(is_job, await file.page(newest_first=True, limit=1))):
        raise CommandError(f"{file.database} holds shell jobs, and run cannot read an encrypted file")
    async with file.writing(to_reencrypt=True) as (queue, storage):
        count = await queue.reencrypt()
        out.record({"rewritten": count})
        out.say(f"rewrote {describe_count(count, 'task')}; only the first key is needed from now on")
        if options.compact:
            await storage.compact()
        else:
            out.say(
                "The old texts stay in the free pages of the file. If it is shared, run VACUUM and then "
                "PRAGMA wal_checkpoint(TRUNCATE); otherwise:"
            )
            out.command(file.command("reencrypt", "--compact"))
    return 0


def _megabytes(size: int) -> str:
    return f"{size / 1e6:,.1f} MB"
