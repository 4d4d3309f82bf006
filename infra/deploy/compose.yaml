# After `make image`, write .env into this folder as docs/reference/deployment.md shows, and: docker compose up --wait
# This runs a team's server on one host. `maintainer` logs in at localhost:8000, and `reader` gets a read-only
# view at localhost:8001.
name: nextscale

x-keys: &keys
  AWS_ACCESS_KEY_ID: nextscale
  AWS_SECRET_ACCESS_KEY: ${S3_PASSWORD:?}

x-access: &access
  <<: *keys
  AWS_ENDPOINT_URL: http://s3:8333
  AWS_DEFAULT_REGION: us-east-1
  RAY_AUTH_MODE: token
  RAY_AUTH_TOKEN: ${RAY_AUTH_TOKEN:?}
  HF_TOKEN: ${HF_TOKEN:-} # for gated models

x-image: &image
  image: nextscale:${COMMIT:?}
  pull_policy: never
  restart: unless-stopped

x-ray: &ray
  <<: *image
  shm_size: 8gb # for Ray's objects and torch's batches
  ulimits: {nofile: 65536}
  volumes: ["authority:/authority:ro", "caches:/home/nextscale", "${DATA:?}:/data:ro"]
  environment:
    <<: *access
    RAY_USE_TLS: "1"
    RAY_TLS_CA_CERT: /tmp/tls/ca.crt
    RAY_TLS_SERVER_CERT: /tmp/tls/tls.crt
    RAY_TLS_SERVER_KEY: /tmp/tls/tls.key

x-patience: &patience {interval: 10s, start_period: 5m}

services:
  database:
    image: postgres:15
    restart: unless-stopped
    shm_size: 1gb
    environment: {POSTGRES_USER: dagster, POSTGRES_PASSWORD: "${POSTGRES_PASSWORD:?}"}
    volumes: ["database:/var/lib/postgresql/data"]
    # Check over TCP, because the Unix socket already answers while the database is being created.
    healthcheck: {<<: *patience, test: pg_isready -h 127.0.0.1 -U dagster}

  s3:
    image: chrislusf/seaweedfs:4.09 # 4.12 to 4.20 keep a core busy while idle
    restart: unless-stopped
    # SeaweedFS's servers other than S3 have no authentication, so they listen only on loopback.
    command: >-
      server -dir=/data -ip=127.0.0.1 -ip.bind=127.0.0.1 -volume.max=0 -master.volumeSizeLimitMB=1024
      -master.volumePreallocate=false -master.telemetry=false -s3 -s3.ip.bind=0.0.0.0 -s3.port.iceberg=0
    environment: *keys
    volumes: ["s3:/data"]
    healthcheck:
      <<: *patience
      # Healthy once the bucket exists.
      test: >-
        echo s3.bucket.list | weed shell | grep -q nextscale
        || { echo s3.bucket.create -name nextscale | weed shell; false; }

  authority:
    <<: *image
    restart: "no"
    command: >-
      sh -c 'test -s tls.crt
      || openssl req -x509 -newkey rsa:3072 -nodes -days 3650 -subj /CN=ray -keyout tls.key -out tls.crt'
    volumes: ["authority:/home/nextscale"]

  head:
    <<: *ray
    command: >-
      sh -c '/opt/nextscale/infra/deploy/certify.sh /authority /tmp/tls head
      && exec python -P -m nextscale.infra.launching.ray_cli start --block
      --object-store-memory=2000000000 --head --num-cpus=0 --dashboard-host=0.0.0.0'
    depends_on: {authority: {condition: service_completed_successfully}}
    healthcheck: {<<: *patience, test: "bash -c ': < /dev/tcp/127.0.0.1/8265'"}

  worker:
    <<: *ray
    # gpus: all    # and `device: cuda` in the recipe: with `auto`, evaluations stay on the head
    command: >-
      sh -c '/opt/nextscale/infra/deploy/certify.sh /authority /tmp/tls
      && exec ray start --block --object-store-memory=4000000000 --address=head:6379'
    depends_on: {head: {condition: service_healthy}}

  # This service runs the web UI, Dagster's web server and its daemon. It also runs the proxy, so that the
  # full-access server can stay on loopback. It gets no --recipe, because a restart would undo saved changes.
  web:
    <<: *image
    command: >-
      sh -c 'export NEXTSCALE_TOKEN=$$(openssl rand -hex 24)
      && /opt/nextscale/infra/deploy/proxy.sh 127.0.0.1:3000 127.0.0.1:3001
      && exec nextscale up --share --set launcher=ray_jobs --set ray_address=http://head:8265'
    environment:
      <<: *access
      NEXTSCALE_HOME: s3://nextscale/home
      NEXTSCALE_DAGSTER: /home/nextscale
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?}
      MAINTAINER_PASSWORD: ${MAINTAINER_PASSWORD:?}
      READER_PASSWORD: ${READER_PASSWORD:?}
    volumes: ["web:/home/nextscale", "./dagster.yaml:/home/nextscale/dagster.yaml:ro", "${DATA:?}:/data:ro"]
    ports: ["127.0.0.1:8000:8000", "127.0.0.1:8001:8001"]
    stop_grace_period: 30s # lets runs record that they were stopped
    depends_on:
      database: {condition: service_healthy}
      s3: {condition: service_healthy}
      head: {condition: service_healthy}
    healthcheck: {<<: *patience, test: "bash -c ': < /dev/tcp/127.0.0.1/3000'"}

volumes: {authority: {}, caches: {}, database: {}, s3: {}, web: {}}
