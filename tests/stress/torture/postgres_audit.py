"""The part of `postgres` in the database: triggers that record each committed change of the queue's tables.

They are deferred, so a change gets its number at the commit, while its transaction still has all its locks. Whatever
has seen a commit, or waited for it, therefore has a higher number.
"""

from typing import NamedTuple

TABLES = """
CREATE SCHEMA audit;
CREATE TABLE audit.effects (task_id text, part text);
CREATE TABLE audit.orders (call text);
CREATE TABLE audit.changes (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- A server that a dump was restored into gives out the same ids again.
    transaction text DEFAULT concat(pg_current_xact_id(), ' of ', extract(epoch FROM pg_postmaster_start_time())),
    time float DEFAULT extract(epoch FROM clock_timestamp()),
    member text DEFAULT current_setting('application_name'),
    backend integer DEFAULT pg_backend_pid(),
    verb text, task_id text, label text, before text, after text, key text, depends_on text[]
);
CREATE INDEX ON audit.changes (time) WHERE after = 'running' AND before <> 'running';

-- From the record itself, and not from the columns that the adapter derives from it.
CREATE FUNCTION audit.note_task() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    fields jsonb := coalesce(new.fields, old.fields);
BEGIN
    INSERT INTO audit.changes (verb, task_id, label, before, after, key, depends_on) VALUES (
        lower(tg_op), fields ->> 'id', coalesce(new.payload, old.payload)::jsonb ->> 'label',
        old.fields::jsonb ->> 'status', new.fields::jsonb ->> 'status', fields ->> 'deduplicationKey',
        ARRAY(SELECT jsonb_array_elements_text(fields -> 'dependsOn'))
    );
    RETURN NULL;
END $$;

CREATE FUNCTION audit.note() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO audit.changes (verb) VALUES (tg_argv[0]);
    RETURN NULL;
END $$;
"""

_TRIGGERS = (
    ("INSERT OR UPDATE OR DELETE", "durable_queue.tasks", "true", "note_task()"),
    ("UPDATE", "durable_queue.consumer", "old.tenure IS DISTINCT FROM new.tenure", "note('take-over')"),
    (
        "UPDATE",
        "durable_queue.consumer",
        "old.tenure = new.tenure AND old.writer <> new.writer",
        "note('reconnect')",
    ),
    ("UPDATE", "durable_queue.requests", "true", "note('answer')"),
    ("DELETE", "durable_queue.arrivals", "true", "note('arrival')"),
    # A step that a handler marks may outlive the take-over; one that the queue stores may not.
    ("INSERT", "durable_queue.steps", "new.name = 'unmarked'", "note('step')"),
    ("INSERT", "audit.effects", "true", "note('effect')"),
)

OF_THE_CONSUMER = ("update", "delete", "answer", "arrival", "step")
"""The changes that nobody else may make."""

ACTIVE = ("pending", "waiting", "running", "retryScheduled")


class Change(NamedTuple):
    """A row of ``audit.changes``; `before` and `after` are statuses."""

    number: int
    transaction: str
    time: float
    member: str
    backend: int
    verb: str
    task_id: str | None
    label: str | None
    before: str | None
    after: str | None
    key: str | None
    depends_on: list[str] | None


class Record(NamedTuple):
    """What the database has at the end of a run.

    Attributes:
        commits: the changes of each transaction, in the order of the commits.
        statuses: of the stored tasks, by id.
        effects: the id of the task and the part, for each effect.
        orders: the calls whose application transaction was committed.
    """

    commits: list[list[Change]]
    statuses: dict[str, str]
    effects: list[tuple[str, str]]
    orders: set[str]

    @property
    def changes(self):
        return [change for commit in self.commits for change in commit]


def install(server):
    """Add the audit to a queue whose tables exist."""
    server.execute(TABLES)
    for number, (events, table, condition, function) in enumerate(_TRIGGERS):
        server.execute(
            f"CREATE CONSTRAINT TRIGGER audit_{number} AFTER {events} ON {table} INITIALLY DEFERRED "
            f"FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION audit.{function}"
        )


def read(server):
    """Return the `Record`."""
    transactions = {}
    for change in map(Change._make, server.execute("SELECT * FROM audit.changes ORDER BY number")):
        transactions.setdefault(change.transaction, []).append(change)
    commits = sorted(transactions.values(), key=lambda commit: commit[-1].number)
    return Record(
        list(map(_without_undone, commits)),
        dict(server.execute("SELECT id, fields::jsonb ->> 'status' FROM durable_queue.tasks")),
        server.execute("SELECT task_id, part FROM audit.effects"),
        {call for (call,) in server.execute("SELECT call FROM audit.orders")},
    )


def _without_undone(commit):
    """Leave out a task that a refused write has inserted and deleted again, which nobody has seen."""
    inserted, undone = {}, set()
    for change in commit:
        if change.verb == "insert":
            inserted[change.task_id] = change.number
        elif change.verb == "delete" and change.task_id in inserted:
            undone |= {inserted.pop(change.task_id), change.number}
    return [change for change in commit if change.number not in undone]
