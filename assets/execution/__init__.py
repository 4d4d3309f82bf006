"""Our assets as Dagster's: their steps, runs, pools and pages."""
