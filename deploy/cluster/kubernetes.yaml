# Three nodes in the namespace `openmessaging`, with users and TLS: docs/how-to/deploy-a-cluster.md.
# Set the image, apply this file, and make the Secret:
#   ./make-secrets.sh private shared '*.nodes.openmessaging.svc' broker.openmessaging.svc localhost
#   kubectl -n openmessaging create secret generic broker --from-file=shared
apiVersion: v1
kind: Namespace
metadata:
  name: openmessaging
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/warn: restricted
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: broker
  namespace: openmessaging
data:
  cluster.toml: |
    name = "orders"
    secret_file = "/etc/openmessaging/cluster.secret"
    authority_file = "/etc/openmessaging/authority.pem"

    [nodes.broker-0]
    peer = "broker-0.nodes.openmessaging.svc:7669"
    tcp = "broker-0.nodes.openmessaging.svc:7667"
    http = "broker-0.nodes.openmessaging.svc:8080"

    [nodes.broker-1]
    peer = "broker-1.nodes.openmessaging.svc:7669"
    tcp = "broker-1.nodes.openmessaging.svc:7667"
    http = "broker-1.nodes.openmessaging.svc:8080"

    [nodes.broker-2]
    peer = "broker-2.nodes.openmessaging.svc:7669"
    tcp = "broker-2.nodes.openmessaging.svc:7667"
    http = "broker-2.nodes.openmessaging.svc:8080"
---
# Gives each node its name. Nodes must find each other before any is ready.
apiVersion: v1
kind: Service
metadata:
  name: nodes
  namespace: openmessaging
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: openmessaging
  ports:
    - { name: peer, port: 7669 }
    - { name: native, port: 7667 }
    - { name: https, port: 8080 }
---
# For clients. Any ready node will do: it forwards HTTP, and tells a native client where the leader is.
apiVersion: v1
kind: Service
metadata:
  name: broker
  namespace: openmessaging
spec:
  selector:
    app.kubernetes.io/name: openmessaging
  ports:
    - { name: native, port: 7667, targetPort: native }
    - { name: https, port: 8080, targetPort: https }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: broker
  namespace: openmessaging
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: openmessaging
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: broker
  namespace: openmessaging
spec:
  serviceName: nodes
  replicas: 3
  # No node is ready without a leader, and no leader is elected by one node. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: openmessaging
  template:
    metadata:
      labels:
        app.kubernetes.io/name: openmessaging
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: openmessaging
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: broker
          image: registry.example.org/openmessaging:0.6.0  # built from deploy/Containerfile
          args: [--node, $(POD_NAME)]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - { name: OMS_SERVE_CLUSTER_FILE, value: /etc/cluster/cluster.toml }
            - { name: OMS_SERVE_CLUSTER_LISTEN, value: "0.0.0.0:7669" }
            - { name: OMS_SERVE_SECURITY_USERS, value: /etc/openmessaging/users.json }
            - { name: OMS_SERVE_TLS_CERTIFICATE, value: /etc/openmessaging/node.pem }
            # For the Service to stop sending new connections to a pod that ends.
            - { name: OMS_SERVE_SHUTDOWN_DELAY, value: "3" }
          ports:
            - { name: peer, containerPort: 7669 }
            - { name: native, containerPort: 7667 }
            - { name: https, containerPort: 8080 }
          # A node listens once it has read its log, which takes longer after a crash.
          startupProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: https, scheme: HTTPS }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # Slow enough that an election does not empty the Service.
          readinessProbe:
            httpGet: { path: /readyz, port: https, scheme: HTTPS }
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # Whole volumes, since a subPath would never see a renewed certificate or a revoked token.
          volumeMounts:
            - { name: store, mountPath: /var/lib/openmessaging }
            - { name: secrets, mountPath: /etc/openmessaging, readOnly: true }
            - { name: cluster, mountPath: /etc/cluster, readOnly: true }
            - { name: scratch, mountPath: /tmp }
      volumes:
        - name: secrets
          secret: { secretName: broker, defaultMode: 288 }  # 0440
        - name: cluster
          configMap: { name: broker }
        - name: scratch
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: store
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
