-- Written by the release d8ad652 through make_dump.py; only the folder in the stack traces is cut off.
PRAGMA journal_mode = wal;
PRAGMA application_id = 1683060069;
PRAGMA user_version = 2;
BEGIN TRANSACTION;
CREATE TABLE completion_markers (
        type TEXT NOT NULL,
        idempotency_key TEXT NOT NULL,
        task_id TEXT NOT NULL,
        made_at INTEGER NOT NULL,
        result TEXT,
        PRIMARY KEY (type, idempotency_key)
    ) STRICT
    ;
INSERT INTO "completion_markers" VALUES('job','order-1','completed',1893456000000000,'{"paid":"5 €"}');
INSERT INTO "completion_markers" VALUES('job','marked','marked',1893456060000000,'{"paid":"5 €"}');
CREATE TABLE edges (
        dependency_id TEXT NOT NULL,
        task INTEGER NOT NULL,
        open INTEGER NOT NULL,
        PRIMARY KEY (dependency_id, task)
    ) STRICT, WITHOUT ROWID
    ;
INSERT INTO "edges" VALUES('failed',3,0);
INSERT INTO "edges" VALUES('completed',7,0);
INSERT INTO "edges" VALUES('failed',7,0);
INSERT INTO "edges" VALUES('handed off',7,1);
CREATE TABLE payloads ("row" INTEGER PRIMARY KEY, text TEXT NOT NULL) STRICT;
INSERT INTO "payloads" VALUES(1,'{"name":"completed"}');
INSERT INTO "payloads" VALUES(2,'{"name":"failed"}');
INSERT INTO "payloads" VALUES(3,'{"name":"cancelled"}');
INSERT INTO "payloads" VALUES(4,'{"name":"retry"}');
INSERT INTO "payloads" VALUES(5,'{"name":"parked"}');
INSERT INTO "payloads" VALUES(6,'{"name":"handed off"}');
INSERT INTO "payloads" VALUES(7,'{"name":"waiting"}');
INSERT INTO "payloads" VALUES(8,'{"name":"held"}');
INSERT INTO "payloads" VALUES(9,'{"name":"hourly"}');
INSERT INTO "payloads" VALUES(10,'{"name":"nightly"}');
INSERT INTO "payloads" VALUES(11,'{"name":"nightly"}');
INSERT INTO "payloads" VALUES(12,'{"name":"running"}');
INSERT INTO "payloads" VALUES(13,'{"name":"marked"}');
INSERT INTO "payloads" VALUES(14,'{"name":"pending"}');
CREATE TABLE results ("row" INTEGER PRIMARY KEY, text TEXT NOT NULL) STRICT;
INSERT INTO "results" VALUES(1,'{"paid":"5 €"}');
INSERT INTO "results" VALUES(10,'{"paid":"5 €"}');
CREATE TABLE tasks (
        "row" INTEGER PRIMARY KEY AUTOINCREMENT,
        id TEXT NOT NULL UNIQUE,
        type TEXT NOT NULL,
        rank INTEGER NOT NULL,
        created_at INTEGER NOT NULL,
        sequence INTEGER NOT NULL,
        deduplication_key TEXT,
        group_name TEXT,
        on_dependency_failure INTEGER NOT NULL,
        depends_on TEXT,
        status INTEGER NOT NULL,
        stage INTEGER,
        updated_at INTEGER NOT NULL,
        attempts INTEGER NOT NULL,
        next_attempt_at INTEGER,
        expires_at INTEGER,
        held INTEGER NOT NULL,
        retry_policy TEXT,
        details TEXT,
        writer INTEGER NOT NULL
    ) STRICT
    ;
INSERT INTO "tasks" VALUES(1,'completed','job',0,1893456000000000,1,NULL,NULL,0,NULL,4,NULL,1893456000000000,1,NULL,NULL,0,NULL,'{"idempotencyKey":"order-1"}',1161121894);
INSERT INTO "tasks" VALUES(2,'failed','job',0,1893456000000000,2,NULL,NULL,0,NULL,5,NULL,1893456060000000,2,NULL,NULL,0,'{"type":"fixed","maxAttempts":2,"delayMicros":60000000}','{"lastFailure":{"error":"refused 2","errorType":"ConnectionError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_engine/attempt.py\", line 144, in _run\n    value = await handler(instance, self.context)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<stdin>\", line 44, in handle\nConnectionError: refused 2\n","failedAt":"2030-01-01T00:01:00.000000+00:00","attempt":2,"causeTaskId":null},"failures":[{"error":"refused 1","errorType":"ConnectionError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_engine/attempt.py\", line 144, in _run\n    value = await handler(instance, self.context)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<stdin>\", line 44, in handle\nConnectionError: refused 1\n","failedAt":"2030-01-01T00:00:00.000000+00:00","attempt":1,"causeTaskId":null},{"error":"refused 2","errorType":"ConnectionError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_engine/attempt.py\", line 144, in _run\n    value = await handler(instance, self.context)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<stdin>\", line 44, in handle\nConnectionError: refused 2\n","failedAt":"2030-01-01T00:01:00.000000+00:00","attempt":2,"causeTaskId":null}]}',1161121894);
INSERT INTO "tasks" VALUES(3,'cancelled','job',0,1893456000000000,3,NULL,NULL,0,'["failed"]',6,NULL,1893456060000000,0,NULL,NULL,0,NULL,'{"lastFailure":{"error":"dependency ''failed'' is failed","errorType":"DependencyFailedError","stackTrace":null,"failedAt":"2030-01-01T00:01:00.000000+00:00","attempt":0,"causeTaskId":"failed"}}',1161121894);
INSERT INTO "tasks" VALUES(4,'retry','job',0,1893456000000000,4,NULL,NULL,0,NULL,3,2,1893456000000000,1,1893459600000000,NULL,0,'{"type":"fixed","maxAttempts":3,"delayMicros":3600000000}','{"lastFailure":{"error":"refused 1","errorType":"ConnectionError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_engine/attempt.py\", line 144, in _run\n    value = await handler(instance, self.context)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<stdin>\", line 44, in handle\nConnectionError: refused 1\n","failedAt":"2030-01-01T00:00:00.000000+00:00","attempt":1,"causeTaskId":null},"failures":[{"error":"refused 1","errorType":"ConnectionError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_engine/attempt.py\", line 144, in _run\n    value = await handler(instance, self.context)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<stdin>\", line 44, in handle\nConnectionError: refused 1\n","failedAt":"2030-01-01T00:00:00.000000+00:00","attempt":1,"causeTaskId":null}]}',1161121894);
INSERT INTO "tasks" VALUES(5,'parked','report',0,1893456000000000,5,NULL,NULL,0,NULL,3,NULL,1893456060000000,1,1893456060000000,NULL,1,'{"type":"fixed","maxAttempts":2,"delayMicros":60000000}','{"lastFailure":{"error":"no handler is registered for the type ''report''; the task waits for a program that can run it","errorType":"TaskParkedError","stackTrace":null,"failedAt":"2030-01-01T00:01:00.000000+00:00","attempt":1,"causeTaskId":null},"failures":[{"error":"refused 1","errorType":"ConnectionError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_engine/attempt.py\", line 144, in _run\n    value = await handler(instance, self.context)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<stdin>\", line 44, in handle\nConnectionError: refused 1\n","failedAt":"2030-01-01T00:00:00.000000+00:00","attempt":1,"causeTaskId":null},{"error":"refused 1","errorType":"ConnectionError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_engine/attempt.py\", line 144, in _run\n    value = await handler(instance, self.context)\n            ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"<stdin>\", line 44, in handle\nConnectionError: refused 1\n","failedAt":"2030-01-01T00:00:00.000000+00:00","attempt":1,"causeTaskId":null}]}',1161121894);
INSERT INTO "tasks" VALUES(6,'handed off','job',0,1893456000000000,6,NULL,NULL,0,NULL,2,NULL,1893456000000000,1,NULL,NULL,0,NULL,'{"handOffReference":"parcel-7","handOffDeadlineMicros":1893542400000000}',1161121894);
INSERT INTO "tasks" VALUES(7,'waiting','job',0,1893456000000000,7,NULL,NULL,2,'["handed off","completed","failed"]',1,NULL,1893456000000000,0,NULL,NULL,0,NULL,NULL,1161121894);
INSERT INTO "tasks" VALUES(8,'held','job',0,1893456000000000,8,NULL,NULL,0,NULL,0,NULL,1893456000000000,0,1893456060000000,NULL,1,NULL,NULL,1161121894);
INSERT INTO "tasks" VALUES(9,'run 1','job',0,1893456000000000,0,NULL,'#schedules',0,NULL,0,2,1893456000000000,0,1893459600000000,NULL,0,NULL,'{"idempotencyKey":"hourly@2030-01-01T01:00:00.000000+00:00","schedule":{"name":"hourly","everyMicros":3600000000}}',1161121894);
INSERT INTO "tasks" VALUES(10,'run 2','job',0,1893456000000000,0,NULL,'#schedules',0,NULL,4,NULL,1893456060000000,1,NULL,NULL,0,NULL,'{"idempotencyKey":"nightly@2030-01-01T00:01:00.000000+00:00"}',1161121894);
INSERT INTO "tasks" VALUES(11,'d74c8cd89f322e276e68b6d542a0bd0d','job',0,1893456060000000,0,NULL,'#schedules',0,NULL,0,NULL,1893456060000000,0,NULL,NULL,1,NULL,'{"lastFailure":{"error":"timezone ''Europe/Berlin'' is not known; names look like ''Europe/Berlin''","errorType":"ValueError","stackTrace":"Traceback (most recent call last):\n  File \"durable_queue/_core/scheduling.py\", line 126, in _next_run\n    at = rule.next_after(now, planned)\n         ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"durable_queue/schedules.py\", line 66, in next_after\n    return next_time(self.cron or \"\", self.timezone, now if planned is None else max(now, planned))\n           ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^\n  File \"durable_queue/_cron.py\", line 36, in next_time\n    zone = _zone(timezone)\n           ^^^^^^^^^^^^^^^\n  File \"durable_queue/_cron.py\", line 59, in _zone\n    raise ValueError(f\"timezone {name!r} is not known; names look like ''Europe/Berlin''\") from None\nValueError: timezone ''Europe/Berlin'' is not known; names look like ''Europe/Berlin''\n","failedAt":"2030-01-01T00:01:00.000000+00:00","attempt":0,"causeTaskId":null},"schedule":{"name":"nightly","cron":"1 1 * * *","timezone":"Europe/Berlin"}}',1161121894);
INSERT INTO "tasks" VALUES(12,'running','job',0,1893456060000000,9,NULL,NULL,0,NULL,2,NULL,1893456060000000,1,NULL,NULL,0,'{"type":"fixed","maxAttempts":2,"delayMicros":60000000}',NULL,1161121894);
INSERT INTO "tasks" VALUES(13,'marked','job',0,1893456060000000,10,NULL,NULL,0,NULL,2,NULL,1893456060000000,1,NULL,NULL,0,'{"type":"fixed","maxAttempts":2,"delayMicros":60000000}',NULL,1161121894);
INSERT INTO "tasks" VALUES(14,'pending','job',-7,1893456060000000,11,'once','Grüße',0,NULL,0,1,1893456060000000,0,NULL,1893459660000000,0,NULL,NULL,1161121894);
CREATE INDEX by_status ON tasks (status, created_at, sequence, id);
CREATE INDEX by_readiness ON tasks (rank, created_at, sequence, id) WHERE stage = 1;
CREATE INDEX by_type_and_readiness ON tasks (type, rank, created_at, sequence, id) WHERE stage = 1;
CREATE INDEX by_time ON tasks (stage, next_attempt_at)
    WHERE stage IS NOT NULL AND next_attempt_at IS NOT NULL
    ;
CREATE INDEX by_expiry ON tasks (expires_at, id)
    WHERE expires_at IS NOT NULL AND attempts = 0 AND status IN (0, 1, 3)
    ;
CREATE INDEX by_active_key ON tasks (deduplication_key, created_at, sequence, id)
    WHERE deduplication_key IS NOT NULL AND status < 4
    ;
CREATE INDEX by_group ON tasks (group_name, status, created_at, sequence, id)
    WHERE group_name IS NOT NULL
    ;
CREATE INDEX by_hold ON tasks (held) WHERE held = 1 AND status < 4;
CREATE INDEX by_sequence ON tasks (sequence);
CREATE INDEX by_dependent ON edges (task, open);
CREATE INDEX completion_markers_by_age ON completion_markers (made_at);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('tasks',14);
COMMIT;
