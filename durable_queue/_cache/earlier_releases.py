"""Gives a result of an earlier release the form that this release stores."""

from collections.abc import Collection

from durable_queue._cache.entries import Result
from durable_queue._cache.states import State
from durable_queue._cache.watch import folder_of, states_of_files_among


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
    """Return a result of 0.9.0 for a call whose arguments have kept their classes, and so add those to its state."""
    if then is now or not then.has_code_of(result):
        return result
    return result._replace(digest=now.digest, code=now.code)


def upgraded(result: Result, state: State) -> Result:
    """Return a result of 0.4.0 in the present form, given the state of the call that uses the result.

    This function looks at files, so it may block on a slow disk.
    """
    if not state.has_code_of(result):
        # Only ``cache="arguments"`` accepts a result of other code. Which code has made the result stays unknown.
        return result._replace(inputs=state.inputs)
    compared, seen = [*result.own_files, *result.global_files], state.paths_in_0_4_0()
    others = states_of_files_among(state.paths.keys() - {one.path for one in compared})
    added = [one for one in others if one.path not in seen]
    return result._replace(
        digest=state.digest,
        inputs=state.inputs,
        code=state.code,
        global_files=[*result.global_files, *added],
        # 0.4.0 has left out a file that it knew of only if the call had changed it.
        changed_paths=[one.path for one in others if one.path in seen],
        folder=folder_of([*compared, *added]),
    )
