"""This module runs Dagster's daemon for `nextscale up`, and makes its run databases follow the umask.

`python -m nextscale.assets.execution.daemon` takes the same arguments as `dagster-daemon`.
"""

from nextscale.assets.execution.dagster_internals import run_daemon
from nextscale.assets.execution.history_files import share_history_files

if __name__ == "__main__":
    share_history_files()
    run_daemon()
