# envsubst < dagster-values.yaml | helm upgrade --install nextscale dagster/dagster --version 1.13.27 -f -
# Needs REGISTRY and COMMIT, services.yaml, and the secrets and the recipe of docs/reference/deployment.md#kubernetes.
global:
  dagsterHome: /home/nextscale # the image's user can write there
  postgresqlSecretName: tokens
generatePostgresqlPasswordSecret: false
rbacEnabled: false # Dagster starts no pods
telemetry: {enabled: false}

postgresql:
  enabled: false
  postgresqlScheme: postgresql+psycopg2
  postgresqlHost: database
  postgresqlUsername: dagster
  postgresqlDatabase: dagster

dagsterWebserver:
  image: &image {repository: "${REGISTRY}/nextscale", tag: "${COMMIT}", pullPolicy: IfNotPresent}
  podSecurityContext: &user {runAsNonRoot: true, runAsUser: 1000, fsGroup: 1000}
  resources: &small {requests: {cpu: 250m, memory: 1Gi}}
  nameOverride: web
  enableReadOnly: true
  service: {type: ClusterIP, port: 3000}
  readinessProbe: {httpGet: {path: /server_info, port: 3000}}
  workspace:
    enabled: true
    # The runs that bring_up_to_date starts have this name as their code location.
    servers: [{name: nextscale.pipelines.definitions, host: code, port: 3030}]

dagsterDaemon:
  image: *image
  podSecurityContext: *user
  resources: *small
  runCoordinator:
    # The usual queue, but without the chart's limits: Dagster refuses them beside `concurrency`.
    type: CustomRunCoordinator
    config:
      customRunCoordinator: {module: dagster, class: QueuedRunCoordinator, config: {}}

# A run mostly waits for Ray, so it is a process of the code server and needs no pod.
runLauncher:
  type: CustomRunLauncher
  config:
    customRunLauncher: {module: dagster, class: DefaultRunLauncher, config: {}}

additionalInstanceConfig:
  nux: {enabled: false}
  concurrency:
    pools: {default_limit: 1, granularity: run}
    runs:
      tag_concurrency_limits:
        - {key: nextscale/alone, value: {applyLimitPerUniqueValue: true}, limit: 1}

dagster-user-deployments:
  enabled: true
  enableSubchart: true
  rbacEnabled: false
  deployments:
    - name: code
      image: *image
      podSecurityContext: *user
      resources: {requests: {cpu: 1, memory: 4Gi}}
      annotations: {cluster-autoscaler.kubernetes.io/safe-to-evict: "false"}
      deploymentStrategy: {type: Recreate} # its volume fits one node at a time
      port: 3030
      codeServerArgs: [--module-name, nextscale.pipelines.code_location]
      includeConfigInLaunchedRuns: {enabled: false}
      envSecrets: [name: bucket]
      env:
        - {name: NEXTSCALE_RECIPE, value: /recipe/recipe.yaml}
        - {name: RAY_AUTH_TOKEN, valueFrom: {secretKeyRef: {name: tokens, key: auth_token}}}
      volumes:
        - {name: recipe, configMap: {name: recipe}}
        - {name: home, persistentVolumeClaim: {claimName: code}}
      volumeMounts:
        - {name: recipe, mountPath: /recipe}
        - {name: home, mountPath: /home/nextscale}
