"""The daemon of `nextscale up`: Dagster's own, except that the databases of its runs follow the umask.

`python -m nextscale.assets.execution.daemon` takes the arguments of `dagster-daemon`.
"""

from nextscale.assets.execution.dagster_internals import run_daemon
from nextscale.assets.execution.history_files import share_history_files

if __name__ == "__main__":
    share_history_files()
    run_daemon()
