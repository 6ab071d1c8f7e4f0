"""Assigns teachers to students: `jaxdist coordinator --port 4000`.

Teachers (`jaxdist teacher --coordinator HOST:PORT`) and students (`--with
"teacher=service(coordinator='HOST:PORT')"`) come and go; it can be started again at any time.
`--status HOST:PORT` prints who is there.
"""

import json
import sys
from collections.abc import Sequence

from jaxdist import cli
from jaxdist.cli.arguments import at_least
from jaxdist.cli.teacher import add_listening, until_stopped

PROG = "jaxdist coordinator"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and coordinates until it is stopped."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(prog=PROG, description="Assign teachers to students.")
    add_listening(parser)
    parser.add_argument(
        "--lease",
        type=at_least(float, 0, above=True),
        default=7.0,
        metavar="SECONDS",
        help="drop teachers and students that are silent for this long (default: %(default)s)",
    )
    parser.add_argument(
        "--status", metavar="HOST:PORT", help="print a running coordinator's status"
    )
    parser.add_argument(
        "--traceback", action="store_true", help="show the full traceback of an error"
    )
    arguments = parser.parse_args(argv)
    if arguments.status is not None:
        parser.refuse(argv, ("--host", "--port", "--lease"), "--status asks, and nothing is served")
    with cli.clean_errors(arguments.traceback):
        from jaxdist import distillation

        secret = distillation.read_secret(arguments.secret)
        if arguments.status is not None:
            try:
                print(json.dumps(distillation.ask(arguments.status, "status", secret)))
            except OSError as error:
                raise ValueError(f"--status {arguments.status}: {error}") from None
            return
        with distillation.Coordinator(
            host=arguments.host, port=arguments.port, secret=secret, lease=arguments.lease
        ) as coordinator:
            print(f"coordinator: at {coordinator.address}", flush=True)
            until_stopped()
