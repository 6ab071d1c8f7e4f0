"""The check that all processes of a run can use the same workdir."""

import contextlib
import os
import secrets
import time

import jax

from jaxdist import storage
from jaxdist.training import multihost

PATIENCE = 10.0
"""Seconds for which a process looks for another's file, which a network file system may delay."""

WITHIN = 300.0
"""Seconds for which the processes wait for each other's findings."""


def check_shared(workdir: storage.Location) -> None:
    """Checks that every process sees what process 0 writes, and can write there too.

    Otherwise a run would train until its first save and then wait in vain. All processes must call
    this together.

    Raises:
        ValueError: at all processes, naming those that failed.
    """
    if jax.process_count() == 1:
        return
    name = multihost.gathered(f".shared-{secrets.token_hex(8)}", WITHIN)[0]
    token, main = workdir / name, multihost.is_main()
    try:
        _agree(workdir, _problem(token) if main else "")
        _agree(workdir, "" if main else _follow(token))
    finally:
        if main:
            with contextlib.suppress(OSError):
                storage.remove(token)


def _agree(workdir: storage.Location, problem: str) -> None:
    problems = multihost.gathered(problem, WITHIN)
    if first := next(filter(None, problems), None):
        failed = [str(i) for i, each in enumerate(problems) if each == first]
        who = ", ".join(failed[:8]) + ", ..." * (len(failed) > 8)
        raise ValueError(
            f"workdir={str(workdir)!r} is not shared: process {who} of {len(problems)} {first}. "
            f"Use a bucket (gs://BUCKET/RUN) or a file system that every host can write to"
        )


def _problem(file: storage.Location) -> str:
    try:
        storage.write(file, "jaxdist")
    except OSError as error:
        return f"cannot write there ({error.strerror})"
    return ""


def _follow(token: storage.Location) -> str:
    """What keeps this process from using the folder in which process 0 wrote `token`."""
    deadline = time.monotonic() + PATIENCE
    own = token.parent / f"{token.name}-{jax.process_index()}"
    try:
        while not storage.is_file(token):
            if time.monotonic() >= deadline:
                return "cannot see the files of process 0"
            time.sleep(0.2)
            for folder in () if storage.is_remote(token) else reversed(token.parents):
                with contextlib.suppress(OSError), os.scandir(folder):
                    pass  # opening a folder makes NFS drop its cached "no such file"
        if problem := _problem(own):
            return problem
        storage.remove(own)
    except OSError as error:
        return f"cannot use it ({error.strerror})"
    return ""
