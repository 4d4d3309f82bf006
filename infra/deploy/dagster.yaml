# compose.yaml mounts this. Elsewhere, copy it into the folder $NEXTSCALE_DAGSTER and name your database.
storage:
  postgres:
    postgres_db:
      scheme: postgresql+psycopg2
      hostname: database
      db_name: dagster
      username: dagster
      password: {env: POSTGRES_PASSWORD}
telemetry: {enabled: false}
nux: {enabled: false}
concurrency:
  pools: {default_limit: 1, granularity: run}
  runs:
    tag_concurrency_limits:
      - {key: nextscale/alone, value: {applyLimitPerUniqueValue: true}, limit: 1}
run_monitoring: {enabled: true, free_slots_after_run_end_seconds: 60}
