"""The task functions of a story, for a list or for one item. The end of a task depends only on its own arguments."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from durable_queue import RetryAfter, RetryPolicy, TaskContext, batched, task
from tests.generated.batches.stories import RETRY_DELAY, Function
from tests.generated.batches.witness import Call, Witness, host_of

_tenant: ContextVar[str | None] = ContextVar("tenant", default=None)
_functions: ContextVar = ContextVar("functions")
"""The task functions reach their `Functions` this way. Through a closure, the cache would digest all of this test."""


class PoisonError(Exception):
    """Refuses a whole call because of one item."""


@contextmanager
def middleware(context: TaskContext) -> Iterator[None]:
    token = _tenant.set(context.metadata["tenant"])
    try:
        yield
    finally:
        _tenant.reset(token)


class Functions:
    """The functions of the queue that is started next in this context. After a crash, the next queue gets new ones."""

    def __init__(self, witness: Witness) -> None:
        self._witness, self._life = witness, witness.life
        self.by_name = {name: self._define(one) for name, one in witness.story.functions.items()}
        _functions.set(self)

    def _define(self, function: Function):
        name, is_batched = function.name, self._witness.is_batched
        given, returned = (list[str], list[str | Exception]) if is_batched else (str, str)
        if is_batched and function.returns_dict:
            returned = dict[str, str | Exception]

        def decorate(body):
            if is_batched:
                split_on = PoisonError if function.splits else ()
                body = batched(function.size, wait=function.wait, split_on=split_on)(body)
            return task(type=name, **_options(function))(body)

        async def coroutine(text: given, model: str = "small") -> returned:
            with _functions.get().watching(name, text, model) as call:
                await asyncio.shield(asyncio.wrap_future(call.may_end))
                return _functions.get().answer(call)

        def plain(text: given, model: str = "small") -> returned:
            with _functions.get().watching(name, text, model) as call:
                call.may_end.result()
                return _functions.get().answer(call)

        class Service:
            @decorate
            async def method(self, text: given, model: str = "small") -> returned:
                return await coroutine(text, model)

        if function.form == "method":
            return Service().method
        return decorate(plain if function.form == "plain" else coroutine)

    def watching(self, name: str, text, model: str):
        function = self._witness.story.functions[name]
        if self._witness.is_batched:
            items = dict(zip(TaskContext.idempotency_keys(), text, strict=True))
        else:
            items = {TaskContext.current().idempotency_key: text}
        return self._witness.watching(Call(function, items, model, _tenant.get(), self._life))

    def answer(self, call: Call):
        for item in call.items.values():
            if " poison " in item:
                raise PoisonError(item)
            if " outage " in item and self._witness.is_first(call, item):
                self._witness.failures.update(list(call.items))
                raise self._passing_error(call, item, seconds=7)
        results = [self._result(call, name, item) for name, item in call.items.items()]
        if self._witness.is_batched and call.function.returns_dict:
            return dict(reversed([*zip(call.items.values(), results, strict=True)]))
        if self._witness.is_batched:
            return results
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    def _result(self, call: Call, name: str, item: str):
        if " flaky " in item and self._witness.is_first(call, item):
            self._witness.failures[name] += 1
            return self._passing_error(call, item, seconds=None)
        if " bad " in item:
            return ValueError(item)
        call.done.add(name)
        # A result is a good item, so that another function can take it.
        result = f"{host_of(item)} good {call.function.name}({item.replace(' ', '-')},{call.model})"
        if " parent " in item:
            child = self.by_name[call.function.child].bind(result)
            return child.options(idempotency_key=f"{name}/child").output
        return result

    def _passing_error(self, call: Call, item: str, seconds: int | None) -> Exception:
        if not call.function.pauses:
            return ConnectionError(item)
        self._witness.note_pause(call, seconds or RETRY_DELAY)
        return RetryAfter(seconds)


def _options(function: Function) -> dict:
    return {
        "retry_policy": RetryPolicy.fixed(max_attempts=100, delay=RETRY_DELAY),
        "retry_if": lambda error: isinstance(error, ConnectionError),
        "max_concurrent": function.max_concurrent,
        "rate_limit": function.rates or None,
        "limit_by": (lambda text: host_of(text)) if function.by_host else None,  # noqa: PLW0108 - it names the parameter
        "cache": function.cache == "cache",
        "cache_by": (lambda text, model: f"{text} {model}") if function.cache == "cache_by" else None,
    }
