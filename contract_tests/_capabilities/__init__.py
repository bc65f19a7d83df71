"""One module for each `Capability`; its tests run when the storage declares it."""
