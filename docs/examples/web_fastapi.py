"""A web application that renders reports in the background: `uvicorn web_fastapi:app --workers 4`."""
# ruff: noqa: D103

import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from threading import current_thread, main_thread

from fastapi import FastAPI, HTTPException
from fastapi.responses import HTMLResponse, StreamingResponse

from durable_queue import DurableQueue, QueueStateError, TaskContext, TaskNotFoundError, stop_on_signals, task

PAGE = """<!doctype html><title>Reports</title><button id="add">New report</button><script>
const post = async (path) => (await fetch(path, {method: "POST"})).json();
function show(id) {
  const row = document.createElement("p"), events = new EventSource(`/reports/${id}/events`);
  row.innerHTML = "<progress></progress> <button>Cancel</button>";
  const [bar, cancel] = row.children;
  cancel.onclick = () => post(`/reports/${id}/cancel`);
  events.addEventListener("progress", (event) => { bar.value = event.data; });
  events.addEventListener("end", (event) => { row.textContent = event.data; events.close(); });
  add.after(row);
}
add.onclick = () => post("/reports?pages=50").then(show);
IDS.forEach(show);
</script>"""
GRACE = 8  # seconds


@task
def render(pages: int) -> str:
    context = TaskContext.current()
    for page in range(pages):
        context.raise_if_cancelled()
        context.report_progress((page + 1) / pages)
        time.sleep(0.1)  # your work
    return f"{pages} pages"


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    queue = app.state.queue = DurableQueue("reports.db", tasks=[render], standby=True, stop_grace=GRACE)
    gets_signals = current_thread() is main_thread()  # not under TestClient
    async with queue, stop_on_signals(queue, grace=GRACE) if gets_signals else nullcontext():
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def index() -> HTMLResponse:
    records = await app.state.queue.get_tasks(newest_first=True, limit=5)
    return HTMLResponse(PAGE.replace("IDS", json.dumps([record.id for record in reversed(records)])))


@app.post("/reports")
async def create(pages: int) -> str:
    queue: DurableQueue = app.state.queue
    return await queue.enqueue(render.bind(pages))


@app.post("/reports/{task_id}/cancel")
async def cancel(task_id: str) -> bool:
    queue: DurableQueue = app.state.queue
    try:
        return await queue.cancel(task_id)
    except TaskNotFoundError:
        raise HTTPException(404) from None


async def follow(queue: DurableQueue, task_id: str) -> AsyncIterator[str]:
    with suppress(QueueStateError, TaskNotFoundError):  # this worker is stopping, or the task was deleted
        while True:
            with suppress(TimeoutError):
                record = await queue.wait(task_id, timeout=0.5)
                break
            progress = (await queue.progress()).get(task_id)
            yield f"event: progress\ndata: {progress.fraction if progress else 0}\n\n"
        yield f"event: end\ndata: {json.dumps([record.status.value, record.to_json()['result']])}\n\n"


@app.get("/reports/{task_id}/events")
async def events(task_id: str) -> StreamingResponse:
    if await app.state.queue.get_task(task_id) is None:
        raise HTTPException(404)
    return StreamingResponse(follow(app.state.queue, task_id), media_type="text/event-stream")
