# envsubst < ray-cluster.yaml | kubectl apply -f -
# Needs REGISTRY and COMMIT, KubeRay 1.7, and the secrets and the recipe of docs/reference/deployment.md#kubernetes.
apiVersion: ray.io/v1
kind: RayCluster
metadata: {name: nextscale}
spec:
  rayVersion: 2.61.0
  authOptions: {mode: token, secretName: tokens}
  enableInTreeAutoscaling: true
  autoscalerOptions:
    version: v2
    idleTimeoutSeconds: 300 # workers outlast the gap between two stages
    # Do not use envFrom here: KubeRay's container that waits for the head inherits only env.
    env: &env
      - {name: RAY_USE_TLS, value: "1"}
      - {name: RAY_TLS_CA_CERT, value: /tls/ca.crt}
      - {name: RAY_TLS_SERVER_CERT, value: /tls/tls.crt}
      - {name: RAY_TLS_SERVER_KEY, value: /tls/tls.key}
      # The CPUs and GPUs of the groups `cpu` and `gpu` at their maximum size. Jobs request up to that many.
      - {name: NEXTSCALE_MAX_CPUS, value: "128"}
      - {name: NEXTSCALE_MAX_GPUS, value: "32"}
      # An evaluation may wait for its GPU longer than the 15 minutes that Ray allows.
      - {name: RAY_JOB_START_TIMEOUT_SECONDS, value: "86400"}
    volumeMounts: [&tls {name: tls, mountPath: /tls}]

  headGroupSpec:
    rayStartParams: {num-cpus: "0", dashboard-host: 0.0.0.0}
    template:
      metadata:
        annotations: {cluster-autoscaler.kubernetes.io/safe-to-evict: "false"}
      spec:
        securityContext: &user {runAsNonRoot: true, fsGroup: 1000}
        volumes: &volumes
          - {name: tls, emptyDir: {}}
          - {name: authority, secret: {secretName: authority}}
          - {name: recipe, configMap: {name: recipe}}
        initContainers: &certify # jobs never see the authority's key
          - name: certify
            image: ${REGISTRY}/nextscale:${COMMIT}
            args: [/opt/nextscale/infra/deploy/certify.sh, /authority, /tls, $(FQ_RAY_IP)]
            volumeMounts: [*tls, {name: authority, mountPath: /authority}]
        containers:
          - name: ray
            image: ${REGISTRY}/nextscale:${COMMIT}
            env: *env
            envFrom: [secretRef: {name: bucket}]
            volumeMounts: [*tls, {name: recipe, mountPath: /recipe}]
            resources: {limits: {cpu: 4, memory: 16Gi}} # each job's own process runs here

  workerGroupSpecs:
    - groupName: cpu # curation and packing
      replicas: 1
      minReplicas: 1
      maxReplicas: 16
      template:
        spec:
          securityContext: *user
          volumes: *volumes
          initContainers: *certify
          containers:
            - name: ray
              image: ${REGISTRY}/nextscale:${COMMIT}
              env: *env
              envFrom: [secretRef: {name: bucket}]
              volumeMounts: [*tls]
              resources: {limits: {cpu: 8, memory: 32Gi}}

    - groupName: gpu # extraction and training; one pod for each machine, so that its GPUs talk directly
      minReplicas: 0
      maxReplicas: 4
      template:
        spec:
          securityContext: *user
          volumes: *volumes
          initContainers: *certify
          tolerations: [{key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}]
          containers:
            - name: ray
              image: ${REGISTRY}/nextscale:${COMMIT}
              env: *env
              envFrom: [secretRef: {name: bucket}]
              volumeMounts: [*tls]
              resources:
                limits:
                  cpu: 64
                  memory: 512Gi
                  nvidia.com/gpu: 8
                  # InfiniBand or RoCE, as NVIDIA's network operator names it. Remove it if the nodes have none.
                  rdma/rdma_shared_device_a: 1
