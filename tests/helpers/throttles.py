"""The three usual ways in which a server limits requests. Each returns the seconds to wait, or 0 to accept."""

import math
from collections import deque


class FixedWindow:
    def __init__(self, requests, seconds):
        self._requests, self._seconds = requests, seconds
        self._window, self._used = None, 0

    def __call__(self, now):
        window = math.floor(now / self._seconds)
        if window != self._window:
            self._window, self._used = window, 0
        self._used += 1
        return 0 if self._used <= self._requests else (window + 1) * self._seconds - now


class SlidingWindow:
    def __init__(self, requests, seconds):
        self._seconds, self._accepted = seconds, deque(maxlen=requests)

    def __call__(self, now):
        if len(self._accepted) == self._accepted.maxlen and self._accepted[0] + self._seconds > now:
            return self._accepted[0] + self._seconds - now
        self._accepted.append(now)
        return 0


class TokenBucket:
    """It holds one token, so it lets only one request through after each pause."""

    def __init__(self, requests, seconds):
        self._interval, self._next_token = seconds / requests, -math.inf

    def __call__(self, now):
        if now < self._next_token:
            return self._next_token - now
        self._next_token = now + self._interval
        return 0


THROTTLES = [FixedWindow, SlidingWindow, TokenBucket]
