"""Start a job in this process or on a Ray cluster, and follow its progress. Read `launch.py` first."""
