"""Ends a failed command whose libraries' threads would keep the process alive."""

import os
import sys
import threading


def exit_within(seconds: float, status: int) -> None:
    """Ends this process with `status` if it has not exited by itself after `seconds`.

    Python waits for Orbax's threads before it exits. During an outage of a bucket, those of a save
    that has already failed keep retrying for about 15 minutes.
    """
    sys.stdout.flush()
    timer = threading.Timer(seconds, os._exit, (status,))
    timer.daemon = True
    timer.start()
