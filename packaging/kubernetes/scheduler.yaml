apiVersion: v1
kind: Service
metadata:
  name: flotilla-scheduler
spec:
  clusterIP: None
  # A pod becomes ready only after others have reached it by its name.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: scheduler}
  ports: [{name: grpc, port: 2379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla-scheduler
spec:
  maxUnavailable: 1
  # Otherwise two pods that crash could not be replaced by corrected ones.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: scheduler}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla-scheduler
spec:
  serviceName: flotilla-scheduler
  replicas: 3
  # The first pod does not become ready alone.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update would delete a pod while another is down. ./roll does not.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  # An update gives each pod this long to catch up.
  minReadySeconds: 30
  selector:
    matchLabels: &labels {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: scheduler}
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
        - name: scheduler
          image: flotilla
          args: [scheduler]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: FLOTILLA_NAME, value: $(POD)}
            - name: FLOTILLA_PEERS
              value: >-
                flotilla-scheduler-0=flotilla-scheduler-0.flotilla-scheduler.$(NAMESPACE).svc:2379,
                flotilla-scheduler-1=flotilla-scheduler-1.flotilla-scheduler.$(NAMESPACE).svc:2379,
                flotilla-scheduler-2=flotilla-scheduler-2.flotilla-scheduler.$(NAMESPACE).svc:2379
            # Commands in the pod use this.
            - {name: FLOTILLA_ENDPOINTS, value: "127.0.0.1:2379"}
            - {name: FLOTILLA_ADDR, value: "0.0.0.0:2379"}
            - {name: FLOTILLA_DATA_DIR, value: /var/lib/flotilla/scheduler}
            - {name: FLOTILLA_CA_PATH, value: /etc/flotilla/tls/ca.pem}
            - {name: FLOTILLA_CERT_PATH, value: /etc/flotilla/tls/scheduler.pem}
            - {name: FLOTILLA_KEY_PATH, value: /etc/flotilla/tls/scheduler.key}
            - {name: FLOTILLA_ACCESS_PATH, value: /etc/flotilla/tls/access.toml}
          ports: [{name: grpc, containerPort: 2379}]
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
            requests: {cpu: 100m, memory: 384Mi}
            limits: {memory: 512Mi}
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
              - {key: scheduler.pem, path: scheduler.pem}
              - {key: scheduler.key, path: scheduler.key}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 2Gi}
