# Clients of etcd's API use this service, which leads only to gateways that are ready.
apiVersion: v1
kind: Service
metadata:
  name: flotilla-etcd
spec:
  selector: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: gateway}
  ports: [{name: grpc, port: 2379, targetPort: grpc}]
---
apiVersion: v1
kind: Service
metadata:
  name: flotilla-gateway
spec:
  clusterIP: None
  # Gateways pass writes to each other by the names of their pods.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: gateway}
  ports: [{name: grpc, port: 23790}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla-gateway
spec:
  maxUnavailable: 1
  # Otherwise two pods that crash could not be replaced by corrected ones.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: gateway}
---
# A gateway has no data. It needs a StatefulSet for a name that its certificate covers.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla-gateway
spec:
  serviceName: flotilla-gateway
  replicas: 2
  podManagementPolicy: Parallel
  # Gateways are upgraded after the stores and the schedulers, by ./roll.
  updateStrategy: {type: OnDelete}
  selector:
    matchLabels: &labels {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: gateway}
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
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector: {matchLabels: *labels}
      containers:
        - name: gateway
          image: flotilla
          args: [etcd]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: FLOTILLA_ADVERTISE_ADDR, value: "$(POD).flotilla-gateway.$(NAMESPACE).svc:23790"}
            - name: FLOTILLA_SCHEDULERS
              value: >-
                flotilla-scheduler-0.flotilla-scheduler.$(NAMESPACE).svc:2379,
                flotilla-scheduler-1.flotilla-scheduler.$(NAMESPACE).svc:2379,
                flotilla-scheduler-2.flotilla-scheduler.$(NAMESPACE).svc:2379
            # Commands in the pod use this.
            - {name: FLOTILLA_ENDPOINTS, value: $(FLOTILLA_SCHEDULERS)}
            - {name: FLOTILLA_LISTEN, value: "0.0.0.0:23790"}
            - {name: FLOTILLA_MEMORY_BUDGET_BYTES, value: "536870912"}
            - {name: FLOTILLA_CA_PATH, value: /etc/flotilla/tls/ca.pem}
            - {name: FLOTILLA_CERT_PATH, value: /etc/flotilla/tls/gateway.pem}
            - {name: FLOTILLA_KEY_PATH, value: /etc/flotilla/tls/gateway.key}
            - {name: FLOTILLA_ACCESS_PATH, value: /etc/flotilla/tls/access.toml}
          ports: [{name: grpc, containerPort: 23790}]
          lifecycle:
            # The port stays open until the service has stopped sending new connections to it.
            preStop: {exec: {command: [sleep, "5"]}}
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
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tls, mountPath: /etc/flotilla/tls, readOnly: true}
      volumes:
        - name: tls
          secret:
            secretName: flotilla-tls
            defaultMode: 0440
            items:
              - {key: ca.pem, path: ca.pem}
              - {key: access.toml, path: access.toml}
              - {key: gateway.pem, path: gateway.pem}
              - {key: gateway.key, path: gateway.key}
