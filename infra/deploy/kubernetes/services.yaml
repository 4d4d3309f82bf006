# envsubst < services.yaml | kubectl apply -f -
# The proxy, database, network policy and volume that go with Ray and Dagster's Helm chart.
# Needs REGISTRY and COMMIT, and the secrets of docs/reference/deployment.md.

# Dagster's servers ask for no login, so other namespaces may reach only the proxy.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: only-the-proxy}
spec:
  podSelector: {matchExpressions: [{key: app, operator: NotIn, values: [proxy]}]}
  ingress: [from: [podSelector: {}]]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: proxy}
spec:
  selector: {matchLabels: {app: proxy}}
  template:
    metadata: {labels: {app: proxy}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true}
      containers:
        - name: proxy
          image: ${REGISTRY}/nextscale:${COMMIT}
          args:
            - /opt/nextscale/infra/deploy/proxy.sh
            - nextscale-web:3000
            - nextscale-web-read-only:3000
            - -g
            - daemon off;
          envFrom: [secretRef: {name: logins}]
          readinessProbe: {tcpSocket: {port: 8000}}
          resources: {requests: {cpu: 100m, memory: 64Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: proxy}
spec:
  selector: {app: proxy}
  ports: [{name: full, port: 8000}, {name: read-only, port: 8001}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: database}
spec:
  serviceName: database
  selector: {matchLabels: {app: database}}
  template:
    metadata: {labels: {app: database}}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: database
          image: postgres:15
          env:
            - {name: POSTGRES_USER, value: dagster}
            - {name: POSTGRES_PASSWORD, valueFrom: {secretKeyRef: {name: tokens, key: postgresql-password}}}
          # Mount a subfolder of the volume, because PostgreSQL refuses a folder that contains lost+found.
          volumeMounts: [{name: database, mountPath: /var/lib/postgresql/data, subPath: data}]
          readinessProbe: {tcpSocket: {port: 5432}}
          resources: {requests: {cpu: 1, memory: 2Gi}}
  volumeClaimTemplates:
    - metadata: {name: database}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 50Gi}}}
---
apiVersion: v1
kind: Service
metadata: {name: database}
spec:
  selector: {app: database}
  ports: [port: 5432]
---
# This volume holds the runs' liveness files. They must outlast a pod, or its runs would block their pools forever.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: code}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
