"""The thread and the event streams behind `BlockingQueue`.

Begin with `loop_thread`, which runs the queue's event loop and passes calls to it.
"""
