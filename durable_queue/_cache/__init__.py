"""The cache of results, for functions with `cache` or `cache_by`.

Begin with `cache`, which looks a call up and stores its result. `seam` and `attempt` are what the engine sees.

- What a result depends on: `states` decides whether it fits a call. `code` takes the digest of a function, and `reads`
  records what a call does. `watch` chooses the files of a result, and `files` and `listings` compare them. `entries`
  has the stored form, and `earlier_releases` deals with older ones.
- Who asks: `ready_hits` for the worker, `known_results` for `run_each`, `foresight` for `run` and `plan`. All of them
  go through `lookups`. `outputs_ahead` gives the worker the outputs that its tasks take.
- `by_value` serves the functions with `cache_by`, and `equal_calls` lets equal calls take turns.
- `reports` and `sentences` have what the cache tells the user.
"""
