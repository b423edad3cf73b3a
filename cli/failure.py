"""How a command ends: the exit codes, and the one exception that carries a sentence for the person."""

from __future__ import annotations

EXIT_OK = 0
EXIT_FAILED = 1  # the request failed or was refused
EXIT_USAGE = 2
EXIT_UNREACHABLE = 3  # no fairwayd answers, or the cluster has no majority
EXIT_TIMED_OUT = 4
EXIT_WARNINGS = 5  # doctor: nothing is broken, and something should be done
EXIT_FOUND_BROKEN = 6  # doctor: something is broken; net trace: a hop fails
EXIT_TASKS_FAILED = 7  # what was deployed does not work, and nothing more is done about it
EXIT_ROLLED_BACK = 8  # ... and the version before it is back
EXIT_PAUSED = 9  # the rollout waits for a person
EXIT_OTHER_PROJECT = 10  # the app was deployed from another project, and nothing was changed
EXIT_REMOVED = 11  # somebody removed what was being deployed
EXIT_OVERTAKEN = 12  # another deploy of the app came in between
EXIT_INTERRUPTED = 130

EXIT_CODES_HELP = """exit status:
  0    success
  1    the request failed or was refused
  2    invalid usage
  3    the cluster is unreachable or has lost its majority
  4    timeout
  5    doctor, check: warnings; image outdated --exit-code: an image is outdated
  6    doctor, check: errors; net trace: a hop failed; net policy test: denied;
       route test: no route matches; chaos: not passed
  7    deploy, service: new tasks failed and the rollout stopped, or the app cannot be served;
       deploy, trigger: the job failed
  8    deploy, service: new tasks failed and the service was rolled back
  9    deploy, service: the rollout is paused or waits for promotion; maintenance: the run is paused
  10   deploy, down: the app was deployed from another project; nothing was changed
  11   deploy: the app or a service was removed during the deploy
  12   deploy: another deploy changed the app at the same time
  130  interrupted (Ctrl-C)
exec and run return the exit status of the command; run returns 125 if it could not start."""


class CommandFailed(Exception):
    """Ends the command: "fairway: <asked>: <message>" on stderr, and `exit_code`."""

    def __init__(self, operation: str, message: str, exit_code: int = EXIT_FAILED) -> None:
        super().__init__(f"{operation}: {message}" if operation else message)
        self.operation, self.message, self.exit_code = operation, message, exit_code
