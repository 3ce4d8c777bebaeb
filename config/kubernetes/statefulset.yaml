apiVersion: v1
kind: ServiceAccount
metadata:
  name: p2p # it has no permissions unless pool.yaml is applied
---
# Gives each Pod a stable name. The nodes must find each other before any of them is ready.
apiVersion: v1
kind: Service
metadata:
  name: p2p-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: p2p
  ports:
    - name: https
      port: 8770
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: p2p
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: p2p
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: p2p
spec:
  replicas: 3
  serviceName: p2p-nodes
  podManagementPolicy: Parallel # a new cluster is founded only when all three peers are reachable
  minReadySeconds: 30           # time for a restarted node to vote again, before an update stops the next one
  selector:
    matchLabels:
      app.kubernetes.io/name: p2p
  template:
    metadata:
      labels:
        app.kubernetes.io/name: p2p
    spec:
      serviceAccountName: p2p
      terminationGracePeriodSeconds: 120
      enableServiceLinks: false   # a Service named p2p would set variables such as P2P_PORT
      shareProcessNamespace: true # process 1 is then the Pod's own, which reaps the orphans of jobs
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch # otherwise each start makes private files readable by the group
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: p2p
      containers:
        - name: node
          image: p2p-orchestrator
          command: [python3, -P, -m, scripts.p2p_orchestrator]
          args:
            - --config=/run/p2p/settings/settings.yaml
            - --node-id=$(POD_NAME)
            - --advertise=$(POD_NAME).$(POD_DOMAIN):8770
            - --peers=p2p-0.$(POD_DOMAIN):8770,p2p-1.$(POD_DOMAIN):8770,p2p-2.$(POD_DOMAIN):8770
          workingDir: /var/lib/p2p
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_DOMAIN # a node rejects requests for any other name than the one it advertises
              value: p2p-nodes.$(POD_NAMESPACE).svc
            - name: RINGRIFT_CLUSTER_AUTH_TOKEN # it also serves `kubectl exec … p2pctl`
              valueFrom: {secretKeyRef: {name: p2p, key: token}}
          ports:
            - name: https
              containerPort: 8770
          # /ready needs a token except from loopback. There is no liveness probe, because a restart kills the jobs.
          readinessProbe:
            exec:
              command: [curl, -fsS, "http://127.0.0.1:8770/ready"]
            periodSeconds: 5
            timeoutSeconds: 5
          resources: # the node offers its limits to jobs
            requests: {cpu: "2", memory: 4Gi}
            limits: {cpu: "2", memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/p2p}
            - {name: settings, mountPath: /run/p2p/settings}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - name: settings
          configMap: {name: p2p-settings}
        - name: shm # the default of 64 MB is too small for PyTorch's data loaders
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 50Gi
