-- The tables. A migration runs with the queue's schema as the search path.

-- What an index holds of a name. An entry has room for 2,700 bytes, and a name may have 4,000.
CREATE FUNCTION shortened(name text) RETURNS text IMMUTABLE PARALLEL SAFE
RETURN CASE
    WHEN length(name) <= 200 THEN name
    ELSE left(name, 200) || encode(sha256(replace(name, E'\\', E'\\\\')::bytea), 'hex')
END;

-- The last four columns are the record. The others repeat what queries need of it.
CREATE TYPE task_row AS (
    id text COLLATE "C",
    type text COLLATE "C",
    status text COLLATE "C",
    priority integer,
    created_at timestamptz,
    sequence bigint,
    name text COLLATE "C",
    group_name text COLLATE "C",
    deduplication_key text COLLATE "C",
    idempotency_key text COLLATE "C",
    limit_key text COLLATE "C",
    is_active boolean,
    -- Null unless it can be claimed. 'scheduled' turns into 'ready' some time after it is due, which only saves time.
    stage text COLLATE "C",
    next_attempt_at timestamptz,
    ready_since timestamptz,
    -- Null unless it can still expire.
    expires_at timestamptz,
    -- Null unless it is active and held; then the type of its last error, or ''.
    held_after text COLLATE "C",
    is_handed_off boolean,
    -- Whether the failure of one dependency may end it while others are active.
    may_be_blocked boolean,
    edges_digest text,
    -- Of a large payload, so that an update need not send that again.
    payload_digest text,
    -- Text, because jsonb would rewrite numbers.
    fields text,
    payload text,
    result text,
    metadata text
);

-- The statistics of a queue are always out of date. So an index has a column to itself, which is null in the rows that
-- it leaves out, and a query that names this column leaves the planner no choice.
CREATE TABLE tasks (
    LIKE task_row,
    key text COLLATE "C" PRIMARY KEY,
    status_key text COLLATE "C",
    type_key text COLLATE "C",
    group_key text COLLATE "C",
    active_key text COLLATE "C",
    ready_type text COLLATE "C",
    -- A lane is the ready tasks of one type and limit key.
    lane_type text COLLATE "C",
    lane text COLLATE "C",
    written_by xid8 NOT NULL
);
CREATE INDEX tasks_by_status ON tasks (status_key, created_at, sequence);
CREATE INDEX tasks_by_type ON tasks (type_key, status, created_at, sequence);
CREATE INDEX tasks_by_group ON tasks (group_key, status, created_at, sequence) WHERE group_key IS NOT NULL;
CREATE INDEX tasks_by_name ON tasks (name, status, created_at, sequence) WHERE name IS NOT NULL;
CREATE INDEX tasks_by_sequence ON tasks (sequence);
CREATE INDEX tasks_by_active_key ON tasks (active_key) WHERE active_key IS NOT NULL;
CREATE INDEX tasks_held ON tasks (status, created_at, sequence) WHERE held_after IS NOT NULL;
CREATE INDEX tasks_ready ON tasks (priority DESC, created_at, sequence) WHERE stage = 'ready';
CREATE INDEX tasks_ready_by_type ON tasks (ready_type, (lane IS NULL), priority DESC, created_at, sequence)
    WHERE ready_type IS NOT NULL;
CREATE INDEX tasks_ready_by_lane ON tasks (lane_type, lane, priority DESC, created_at, sequence)
    WHERE lane_type IS NOT NULL;
CREATE INDEX tasks_ready_by_write ON tasks (written_by) WHERE lane IS NOT NULL;
CREATE INDEX tasks_ready_by_time ON tasks (next_attempt_at) WHERE stage = 'ready' AND next_attempt_at IS NOT NULL;
CREATE INDEX tasks_scheduled ON tasks (next_attempt_at) WHERE stage = 'scheduled';
CREATE INDEX tasks_by_expiry ON tasks (expires_at) WHERE expires_at IS NOT NULL;

-- `task` and `dependency` are keys of tasks.
CREATE TABLE edges (
    task text COLLATE "C",
    place integer,
    dependency text COLLATE "C" NOT NULL,
    is_awaited boolean NOT NULL,
    is_tolerated boolean NOT NULL,
    -- `task`, until the dependency ends. Only a hint that keeps a wide join cheap: the dependency may have ended while
    -- the transaction that inserted the edge was open.
    blocked_task text COLLATE "C",
    PRIMARY KEY (task, place)
);
CREATE INDEX edges_by_dependency ON edges (dependency);
CREATE INDEX edges_blocking ON edges (blocked_task) WHERE blocked_task IS NOT NULL;

-- A row to lock for each deduplication key. Advisory locks would run out in a large enqueue, and would not tell a
-- REPEATABLE READ transaction that its snapshot lacks a holder.
CREATE TABLE key_locks (key text COLLATE "C" PRIMARY KEY);

CREATE TABLE steps (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    task_id text NOT NULL,
    created_at timestamptz NOT NULL,
    name text NOT NULL,
    result text NOT NULL,
    task text COLLATE "C" GENERATED ALWAYS AS (shortened(task_id)) STORED,
    name_key text COLLATE "C" GENERATED ALWAYS AS (shortened(name)) STORED,
    UNIQUE (task, created_at, name_key)
);

CREATE TABLE markers (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    type text COLLATE "C" NOT NULL,
    idempotency_key text COLLATE "C" NOT NULL,
    task_id text NOT NULL,
    made_at timestamptz NOT NULL,
    result text,
    type_key text COLLATE "C" GENERATED ALWAYS AS (shortened(type)) STORED,
    key text COLLATE "C" GENERATED ALWAYS AS (shortened(idempotency_key)) STORED,
    UNIQUE (type_key, key)
);

CREATE TABLE requests (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    id text COLLATE "C" NOT NULL UNIQUE,
    verb text NOT NULL,
    body text NOT NULL,
    is_taken boolean NOT NULL DEFAULT false,
    is_answered boolean NOT NULL DEFAULT false,
    -- By the clock of the server, the only one that all machines share.
    written_at timestamptz NOT NULL DEFAULT now()
);
CREATE INDEX requests_open ON requests (number) WHERE NOT is_answered;

-- A row for each write of another program, until the consumer has seen it. "All tasks after the last one seen" would
-- miss some, because transactions do not commit in the order of their numbers. The id is random, because a promoted
-- replica gives out again the numbers that it has not heard of.
CREATE TABLE arrivals (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(), number bigint GENERATED ALWAYS AS IDENTITY, summary text NOT NULL
);

CREATE TABLE store (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), keys_in_use text);
INSERT INTO store DEFAULT VALUES;

-- Who has taken the consumer lock last. `locker` is the backend that holds it, `writer` the one that may write.
-- `renewals` counts how often these were replaced within the tenure, so that a renewal which arrives late is ignored.
CREATE TABLE consumer (
    id boolean PRIMARY KEY DEFAULT true, tenure text, locker integer, writer integer, renewals bigint, holder text
);
INSERT INTO consumer DEFAULT VALUES;

-- The number of the consumer's last write, by which it can tell after a failover whether the server still has that.
-- A new row each time: the versions of one row would pile up under a long snapshot, and each write would walk them.
CREATE TABLE writes (number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY);

-- A claim steps over dead index entries until a vacuum, which by default waits for a fifth of the table.
ALTER TABLE tasks SET (
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000, vacuum_index_cleanup = on
);
ALTER TABLE edges SET (
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 1000, vacuum_index_cleanup = on
);

-- Samples of these would outlive a purge or an encryption in pg_statistic.
ALTER TABLE tasks ALTER fields SET STATISTICS 0, ALTER payload SET STATISTICS 0,
    ALTER result SET STATISTICS 0, ALTER metadata SET STATISTICS 0;
ALTER TABLE steps ALTER result SET STATISTICS 0;
ALTER TABLE markers ALTER result SET STATISTICS 0;
ALTER TABLE requests ALTER body SET STATISTICS 0;
