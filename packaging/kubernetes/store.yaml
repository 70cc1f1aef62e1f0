apiVersion: v1
kind: Service
metadata:
  name: flotilla-store
spec:
  clusterIP: None
  # A pod becomes ready only after others have reached it by its name.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: store}
  ports: [{name: grpc, port: 20160}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla-store
spec:
  maxUnavailable: 1
  # Otherwise two pods that crash could not be replaced by corrected ones.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: store}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla-store
spec:
  serviceName: flotilla-store
  replicas: 3
  # The first pod does not become ready alone.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update would delete a pod while another is down. ./roll does not.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  # An update gives each pod this long to catch up.
  minReadySeconds: 30
  selector:
    matchLabels: &labels {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: store}
  template:
    metadata:
      labels: *labels
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          # While one of three nodes is drained, its pod waits instead of joining another.
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: *labels}
      containers:
        - name: store
          image: flotilla
          args: [store]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: FLOTILLA_LABELS, value: host=$(NODE)}
            - {name: FLOTILLA_ADVERTISE_ADDR, value: "$(POD).flotilla-store.$(NAMESPACE).svc:20160"}
            - name: FLOTILLA_SCHEDULERS
              value: >-
                flotilla-scheduler-0.flotilla-scheduler.$(NAMESPACE).svc:2379,
                flotilla-scheduler-1.flotilla-scheduler.$(NAMESPACE).svc:2379,
                flotilla-scheduler-2.flotilla-scheduler.$(NAMESPACE).svc:2379
            # Commands in the pod use this.
            - {name: FLOTILLA_ENDPOINTS, value: $(FLOTILLA_SCHEDULERS)}
            - {name: FLOTILLA_ADDR, value: "0.0.0.0:20160"}
            - {name: FLOTILLA_DATA_DIR, value: /var/lib/flotilla/store}
            - {name: FLOTILLA_CA_PATH, value: /etc/flotilla/tls/ca.pem}
            - {name: FLOTILLA_CERT_PATH, value: /etc/flotilla/tls/store.pem}
            - {name: FLOTILLA_KEY_PATH, value: /etc/flotilla/tls/store.key}
            - {name: FLOTILLA_ACCESS_PATH, value: /etc/flotilla/tls/access.toml}
          ports: [{name: grpc, containerPort: 20160}]
          startupProbe:
            httpGet: {path: /livez, port: grpc}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: grpc}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: grpc}
            timeoutSeconds: 10
          resources:
            # The default of FLOTILLA_MEMORY_BUDGET_BYTES is 384 MiB.
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/flotilla}
            - {name: tls, mountPath: /etc/flotilla/tls, readOnly: true}
      volumes:
        - name: tls
          secret:
            secretName: flotilla-tls
            defaultMode: 0440
            items:
              - {key: ca.pem, path: ca.pem}
              - {key: access.toml, path: access.toml}
              - {key: store.pem, path: store.pem}
              - {key: store.key, path: store.key}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
