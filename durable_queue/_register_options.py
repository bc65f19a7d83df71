"""The former location of `RegisterOptions`. Pickles of 0.4.0 and 0.5.0 name this module."""

from durable_queue._options.register import RegisterOptions as RegisterOptions
