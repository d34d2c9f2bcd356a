# A service with `procession consume --http` beside it, scaled by KEDA; see docs/http.md. Needs Kubernetes 1.29.
# Build the image from the Containerfile.
# Replace the images and the addresses, and create the secret `billing-procession` with the key `admin-token`.
# Prometheus must load autoscaling.yml, and scrape the port `admin` with that token as its bearer token.
apiVersion: v1
kind: ConfigMap
metadata:
  name: billing-procession
data:
  # Replace this with the output of the command that also creates its topics:
  #   procession init kafka://kafka:9092/orders --subscription billing
  procession.toml: |
    retry_for = "10m"
    circuit_breaker = true
    portable_headers = true
    unwrap_events = true
    on_exhausted = { park = { beside_source = "billing-parked" } }
    controls = { beside_source = "billing-controls" }
    progress_overflow = { beside_source = "billing-progress" }
---
# Resolves to all replicas, so that `procession admin` reaches every partition through any of them.
apiVersion: v1
kind: Service
metadata:
  name: billing-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: billing}
  ports:
    - {name: admin, port: 9464}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing
spec:
  selector:
    matchLabels: {app: billing}
  template:
    metadata:
      labels: {app: billing}
    spec:
      # Above `drain_within`, which is 30 s by default, plus 20 s.
      terminationGracePeriodSeconds: 60
      # With those of the containers, this meets the "restricted" Pod Security Standard. Your image needs a numeric USER.
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      # Kubernetes stops such a container last, so the service still answers while the consumer drains.
      initContainers:
        - name: billing
          image: registry.example.com/billing:1.0
          restartPolicy: Always
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      containers:
        - name: procession
          image: registry.example.com/procession:0.2.0
          # [::] accepts IPv4 too. On nodes whose kernel has no IPv6, use 0.0.0.0.
          args:
            - consume
            - kafka://kafka:9092/orders
            - --subscription=billing
            - --http=http://localhost:8080/orders
            - --config=/etc/procession/procession.toml
            - --admin=[::]:9464
            - --admin-peer=billing-peers:9464
            - --log-format=json
          securityContext: {readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: PROCESSION_ADMIN_URL, value: "127.0.0.1:9464"}
            - name: PROCESSION_ADMIN_TOKEN
              valueFrom:
                secretKeyRef: {name: billing-procession, key: admin-token}
          # Raise it with the memory budget; see docs/costs.md.
          resources:
            requests: {memory: 256Mi}
          ports:
            - {name: admin, containerPort: 9464}
          livenessProbe:
            httpGet: {path: /health/live, port: admin}
          readinessProbe:
            httpGet: {path: /health/ready, port: admin}
          volumeMounts:
            - {name: config, mountPath: /etc/procession, readOnly: true}
      volumes:
        - name: config
          configMap: {name: billing-procession}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: billing
spec:
  scaleTargetRef: {name: billing}
  # Only a running member reports its load.
  minReplicaCount: 1
  # The topic's partition count. Further members would be idle.
  maxReplicaCount: 12
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # Each change moves partitions.
        scaleDown:
          stabilizationWindowSeconds: 600
          policies:
            - {type: Pods, value: 1, periodSeconds: 120}
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus:9090
        # If several namespaces run this subscription, select one with the label `namespace`.
        query: procession:replicas:wanted{messaging_consumer_group_name="billing"}
        threshold: "1"
        # Without data, keep the current number.
        ignoreNullValues: "false"
