# Written once; edit it as you like. Events and runs are stored in SQLite next to this file.
telemetry:
  enabled: false
nux:
  enabled: false
concurrency:
  pools:
    # Runs in the same pool ("cores", "gpu") run one after another; a pool's limit can be raised in the UI.
    default_limit: 1
    granularity: run
  runs:
    tag_concurrency_limits:
      # Only one run at a time for each value of this tag.
      - key: nextscale/alone
        value:
          applyLimitPerUniqueValue: true
        limit: 1
run_monitoring:
  enabled: true
  # For pools that count single steps (granularity: op): how soon the slots of a killed run are freed.
  free_slots_after_run_end_seconds: 60
