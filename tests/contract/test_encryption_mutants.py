"""Each test of `METADATA` and `ENCRYPTION` fails for a mutant with a fault that it is about."""

import asyncio
from itertools import count

import attrs
import pytest

from durable_queue import EncryptionError, Save, Update
from durable_queue.capabilities import Request
from durable_queue.storage import ForwardingStorage, KeysInUse, StoredMarker, StoredStep
from tests.contract.test_capability_mutants import run

CASES = []


def fails(*tests):
    def decorate(mutant):
        CASES.extend(pytest.param(mutant, test, id=f"{mutant.__name__}-{test}") for test in tests)
        return mutant

    return decorate


def text_of(item):
    return item.body if isinstance(item, Request) else item.result_text


@fails("test_metadata_comes_back")
class ClaimsWithoutMetadata(ForwardingStorage):
    async def read_ahead(self, now, limit):
        head = await super().read_ahead(now, limit)
        return attrs.evolve(head, tasks=[attrs.evolve(task, metadata=None) for task in head.tasks])


class KeepsAField(ForwardingStorage):
    async def apply(self, changes):
        await super().apply([await self.kept(one) if isinstance(one, Update) else one for one in changes])

    async def kept(self, change):
        text = getattr(await self.get(change.task.id), f"{self.field}_text")
        return Update(attrs.evolve(change.task, **{self.field: text}))


@fails("test_an_update_stores_metadata")
class NeverUpdatesMetadata(KeepsAField):
    field = "metadata"


@fails("test_an_encrypted_record_comes_back")
class NeverUpdatesThePayload(KeepsAField):
    field = "payload"


@fails("test_the_keys_in_use_come_back")
class ForgetsKeysWhenClosed(ForwardingStorage):
    async def close(self):
        await self.set_keys_in_use(KeysInUse(), await self.get_keys_in_use())
        await super().close()


@fails("test_the_keys_in_use_come_back")
class DropsRetiredKeys(ForwardingStorage):
    async def set_keys_in_use(self, keys, expected):
        return await super().set_keys_in_use(KeysInUse(keys.current), expected)


@fails("test_only_the_expected_keys_are_replaced")
class ComparesOnlyCurrentKeys(ForwardingStorage):
    async def set_keys_in_use(self, keys, expected):
        retired = (await self.get_keys_in_use()).retired
        return await super().set_keys_in_use(keys, KeysInUse(expected.current, retired))


@fails("test_only_the_expected_keys_are_replaced")
class DeniesARepetition(ForwardingStorage):
    async def set_keys_in_use(self, keys, expected):
        return await self.get_keys_in_use() == expected and await super().set_keys_in_use(keys, expected)


@fails("test_only_the_expected_keys_are_replaced", "test_the_keys_of_another_object_count_at_once")
class ComparesAndThenSets(ForwardingStorage):
    async def set_keys_in_use(self, keys, expected):
        if (found := await self.get_keys_in_use()) != expected:
            return found == keys
        await asyncio.sleep(0)
        while not await super().set_keys_in_use(keys, await self.get_keys_in_use()):
            pass
        return True


@fails("test_the_keys_of_another_object_count_at_once")
class RemembersKeys(ForwardingStorage):
    keys = None

    async def get_keys_in_use(self):
        self.keys = self.keys or await super().get_keys_in_use()
        return self.keys


@fails("test_an_insert_needs_a_current_key", "test_the_keys_of_another_object_count_at_once")
class DoesNotCheckLists(ForwardingStorage):
    async def apply(self, changes):
        keys = await self.get_keys_in_use()
        await self.set_keys_in_use(KeysInUse(), keys)
        await super().apply(changes)
        await self.set_keys_in_use(keys, KeysInUse())


@fails("test_an_insert_needs_a_current_key")
class KeepsWhatCameBeforeARefusal(ForwardingStorage):
    async def apply(self, changes):
        for change in changes:
            await super().apply([change])


@fails("test_what_is_not_new_needs_no_current_key")
class ChecksUpdates(ForwardingStorage):
    async def update(self, task):
        (await self.get_keys_in_use()).check_new(task)
        await super().update(task)


@fails("test_what_is_not_new_needs_no_current_key")
class ChecksARepeatedSave(ForwardingStorage):
    async def apply(self, changes):
        for change in changes:
            if isinstance(change, Save):
                (await self.get_keys_in_use()).check_new(change.task)
        await super().apply(changes)


@fails("test_what_is_not_new_needs_no_current_key")
class ChecksThePayloadOfASchedule(ForwardingStorage):
    async def apply(self, changes):
        for change in changes:
            if change.task.schedule is not None:
                (await self.get_keys_in_use()).check(change.task.payload_text)
        await super().apply(changes)


class PassesOver(ForwardingStorage):
    async def rewrite_results(self, rewrite, after=None):
        return await super().rewrite_results(
            lambda item: text_of(item) if self.is_passed_over(item) else rewrite(item), after
        )


@fails("test_every_text_is_rewritten")
class PassesOverMarkers(PassesOver):
    def is_passed_over(self, item):
        return isinstance(item, StoredMarker)


@fails("test_every_text_is_rewritten")
class PassesOverAnswers(PassesOver):
    def is_passed_over(self, item):
        return isinstance(item, Request) and item.is_answered


@fails("test_every_text_is_rewritten")
class PassesOverLateSteps(PassesOver):
    def is_passed_over(self, item):
        return isinstance(item, StoredStep) and item.task_id == "99"


@fails("test_every_text_is_rewritten", "test_a_rewrite_goes_on_where_it_was")
class EndsAfterOneBatch(ForwardingStorage):
    async def rewrite_results(self, rewrite, after=None):
        await super().rewrite_results(rewrite, after)


@fails("test_a_rewrite_goes_on_where_it_was")
class KeepsItsPlaceInTheObject(ForwardingStorage):
    place = None

    async def rewrite_results(self, rewrite, after=None):
        if after is None or self.place is not None:
            self.place = await super().rewrite_results(rewrite, self.place)
        return self.place and "more"


@fails("test_a_rewrite_goes_on_where_it_was")
class PagesByOffset(ForwardingStorage):
    async def rewrite_results(self, rewrite, after=None):
        start, numbers, place = int(after or 0), count(), None

        def in_page(item):
            return rewrite(item) if start <= next(numbers) < start + 200 else text_of(item)

        while place := await super().rewrite_results(in_page, place):
            pass
        return str(start + 200) if next(numbers) > start + 200 else None


@fails("test_a_rewrite_that_raises_changes_nothing")
class CommitsInSilence(ForwardingStorage):
    error = None

    async def rewrite_results(self, rewrite, after=None):
        def careful(item):
            try:
                return rewrite(item)
            except Exception as error:  # noqa: BLE001 - its fault
                self.error = error
                return text_of(item)

        self.error = None
        return await super().rewrite_results(careful, after)


@fails("test_a_rewrite_that_raises_changes_nothing")
class CommitsAndThenRaises(CommitsInSilence):
    async def rewrite_results(self, rewrite, after=None):
        following = await super().rewrite_results(rewrite, after)
        if self.error:
            raise self.error
        return following


@pytest.mark.slow
@pytest.mark.parametrize(("mutant", "test"), CASES)
async def test_a_mutant_fails(tmp_path, mutant, test):
    """`test_forwarding.py` shows that the plain wrapper passes."""
    with pytest.raises((AssertionError, EncryptionError, pytest.fail.Exception)) as caught:
        await run(mutant, test, tmp_path / "queue.db")

    assert not str(caught.value).startswith("skipped")
