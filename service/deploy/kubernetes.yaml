# Three nodes of the lease service. See service/deploy/README.md.
apiVersion: v1
kind: ConfigMap
metadata:
  name: lease
data:
  # A container reads these at each start. Add LEASE_REQUIRE_CLUSTER_ID once the cluster exists, as "First start" does.
  LEASE_PEERS: lease-0.lease:7000,lease-1.lease:7000,lease-2.lease:7000
---
apiVersion: v1
kind: Service
metadata:
  name: lease
spec:
  clusterIP: None
  # A pod becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector: { app: lease }
  ports:
    - { name: grpc, port: 7000 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lease
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: lease }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lease
spec:
  serviceName: lease
  replicas: 3
  # No pod is ready without a leader, so none can wait for its predecessor.
  podManagementPolicy: Parallel
  # With Parallel, RollingUpdate deletes a pod even while another is not ready. Run restart-pods.sh instead.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels: { app: lease }
  template:
    metadata:
      labels: { app: lease }
    spec:
      # The node ends itself at most 15 s after SIGTERM.
      terminationGracePeriodSeconds: 30
      securityContext: { runAsUser: 1000, runAsNonRoot: true, fsGroup: 1000, seccompProfile: { type: RuntimeDefault } }
      affinity:
        # One machine for each pod, or the loss of one could end the quorum.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: lease }
      containers:
        - name: lease
          image: registry.example.com/lease:1
          command: [lease, serve]
          args:
            - --listen=0.0.0.0:7000
            - --advertise=$(POD).lease:7000
            - --data-dir=/var/lib/lease/data
            - --metrics=0.0.0.0:9000
            - --expose-monitoring
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          envFrom:
            - configMapRef: { name: lease }
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: LEASE_ENDPOINTS, value: "$(LEASE_PEERS)" }
            - { name: LEASE_TLS_CERT, value: /etc/lease/node.pem }
            - { name: LEASE_TLS_KEY, value: /etc/lease/node-key.pem }
            - { name: LEASE_TLS_CA, value: /etc/lease/ca.pem }
          # Size these for your state and load. Set no CPU limit: a throttled leader misses its heartbeats.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
          ports:
            - { name: grpc, containerPort: 7000 }
            - { name: metrics, containerPort: 9000 }
          # Allows 10 minutes to load the state.
          startupProbe: { httpGet: { path: /live, port: metrics }, periodSeconds: 2, failureThreshold: 300 }
          livenessProbe: { httpGet: { path: /live, port: metrics }, timeoutSeconds: 5 }
          # The first failure counts: while a pod is reported as ready, another may be evicted.
          readinessProbe: { httpGet: { path: /readyz, port: metrics }, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 1 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/lease }
            - { name: tls, mountPath: /etc/lease, readOnly: true }
      volumes:
        - { name: tls, secret: { secretName: lease-tls, defaultMode: 0440 } }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
