"""All that is needed only for what earlier releases have stored, and for adapters that were written for them.

Here a fact about one of our records or adapters may be guessed from a traceback, a message or an overridden method.
New features add nothing to these guesses: they store a field, or declare a capability.

The modules are independent: `records` for stored tasks, `adapters` for storages, `explanations` for the answers of an
earlier consumer, and `modules` for the former names of modules. The code for the cache of 0.4.0 builds on the present
cache, so it is in the two modules named `compat` under `_caching`.
"""
