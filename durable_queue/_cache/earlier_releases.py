"""Lets a call take the result of an earlier release, and names what that release could not compare."""

import os
from collections.abc import Collection, Mapping

from durable_queue._cache.calls import CachedCall
from durable_queue._cache.entries import Result
from durable_queue._cache.files import looks_like_file_name, state_or_none
from durable_queue._cache.reads.left_out import is_left_out, is_log_or_database
from durable_queue._cache.reads.words import texts_in
from durable_queue._cache.states import State
from durable_queue._cache.watch import folder_of


def with_files_by_role(result: Result, in_arguments: Collection[str], in_result: Collection[str]) -> Result:
    """Split the one list of files that a result of 0.4.0 has, given the paths in its arguments and in its value."""
    files = result.given_files
    own = {*in_result, *in_arguments}
    return result._replace(
        given_files=[state for state in files if state.path in own and state.path not in in_result],
        returned_files=[state for state in files if state.path in in_result],
        global_files=[state for state in files if state.path not in own],
    )


def for_state(result: Result, then: State, now: State) -> Result:
    """Return a result with the digests that this release gives to the same code and values.

    Args:
        result: is of any release.
        then: the state of the call under whose name it is stored. That call may spell out a default, say.
        now: the state of the call that looks at it.
    """
    if result.inputs is None:
        is_moved = then is not now and then.has_code_of(result)
        return result._replace(digest=now.digest, inputs=now.inputs, code=now.code) if is_moved else result
    if then is now and (result.is_observed or result.digest == now.digest):
        return result
    stored = then.version if result.is_observed or result.digest == then.digest else then.version_in_0_9_0
    if result.digest == stored.digest:
        return result._replace(digest=now.digest, inputs=now.inputs, code=now.code)
    return result._replace(
        inputs=_translated(result.inputs, stored.inputs, now.inputs),
        code=result.code and _translated(result.code, stored.code, now.code),
    )


def _translated(stored: Mapping[str, str], then: Mapping[str, str], now: Mapping[str, str]) -> dict[str, str]:
    """Give today's digest to each name that is unchanged, or that did not count then."""
    changed = {name: digest for name, digest in stored.items() if digest != then.get(name)}
    return {name: digest for name, digest in now.items() if name in stored or name not in then} | changed


def upgraded(result: Result, state: State) -> Result:
    """Return a result of 0.4.0 in the present form, given the state of the call that uses the result.

    This function looks at files, so it may block on a slow disk.
    """
    if not state.has_code_of(result):
        # Only ``cache="arguments"`` accepts a result of other code. Which code has made the result stays unknown.
        return result._replace(inputs=state.inputs)
    compared, seen = {one.path for one in [*result.own_files, *result.global_files]}, state.paths_in_0_4_0()
    others = list(filter(None, map(state_or_none, state.paths.keys() - compared)))
    added = [one for one in others if one.path not in seen]
    return result._replace(
        digest=state.digest,
        inputs=state.inputs,
        code=state.code,
        global_files=[*result.global_files, *added],
        # 0.4.0 has left out a file that it knew of only if the call had changed it.
        changed_paths=[one.path for one in others if one.path in seen],
        folder=folder_of([*compared, *(one.path for one in added)]),
    )


def blind_spots_of(call: CachedCall, result: Result) -> list[str]:
    """Return the names of what counts now, and was not compared when a release up to 0.9.0 stored a result."""
    state, notes = call.state, result.notes
    compared = {os.path.realpath(one.path) for one in [*result.own_files, *result.global_files]}

    def is_uncompared(text: str) -> bool:
        is_input = not (text in result.changed_texts or is_log_or_database(text))
        return is_input and os.path.isfile(text) and os.path.realpath(text) not in compared  # noqa: PTH113 - as text

    found = []
    if notes.has_file_name is None:
        texts = filter(looks_like_file_name, texts_in(vars(call.arguments)))
        notes = notes._replace(has_file_name=any(map(is_uncompared, texts)))
    if notes.has_file_name:
        found.append("a file that an argument names")
    if call.task_type.has_explicit_version:
        return found
    parts = (part for code in state.codes for part in code.uncompared_in_0_9_0)
    found += (part.name for part in parts if state.does_code_decide or part.is_of_instance)
    if not state.does_code_decide:
        return found
    for code in state.codes:
        found += code.new_since_0_9_0()
        named = (text for text in code.all_file_names() if not is_left_out(text, is_named_by_user=False))
        files = list(filter(is_uncompared, named))
        if notes.joined_names is None and call.stored_at is not None:
            # The call may have written such a file, so only a later change tells that the result may be out of date.
            joined = filter(is_uncompared, code.files_in_folders())
            files += (path for path in joined if os.path.getmtime(path) > call.stored_at.timestamp())  # noqa: PTH204
        if files:
            found.append("a file that its code names")
    found += notes.joined_names or ()
    found += (f"the file in {state.paths.get(path, 'a global')}" for path in result.changed_paths)
    return list(dict.fromkeys(found))
