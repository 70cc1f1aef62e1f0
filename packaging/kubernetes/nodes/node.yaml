# Clients use this service, which leads only to nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: flotilla
spec:
  selector: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: node}
  ports: [{name: grpc, port: 2379, targetPort: grpc}]
---
apiVersion: v1
kind: Service
metadata:
  name: flotilla-nodes
spec:
  clusterIP: None
  # A pod becomes ready only after others have reached it by its name.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: node}
  ports: [{name: grpc, port: 2379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: flotilla
spec:
  maxUnavailable: 1
  # Otherwise two pods that crash could not be replaced by corrected ones.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: node}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: flotilla
spec:
  serviceName: flotilla-nodes
  # Before you lower this, remove the nodes with the highest numbers by `flotilla node remove`.
  replicas: 3
  # The first pod does not become ready alone.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update would delete a pod while another is down. ../roll does not.
  updateStrategy: {type: OnDelete}
  # An update waits this long after each pod has become ready.
  minReadySeconds: 30
  selector:
    matchLabels: &labels {app.kubernetes.io/name: flotilla, app.kubernetes.io/component: node}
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
      affinity:
        # No machine has two pods, so the loss of a machine is the loss of one node.
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: *labels}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {matchLabels: *labels}
      containers:
        - name: node
          image: flotilla
          args: [node]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: MACHINE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: FLOTILLA_NAME, value: $(POD)}
            - {name: FLOTILLA_LABELS, value: host=$(MACHINE)}
            - {name: FLOTILLA_ADVERTISE_ADDR, value: "$(POD).flotilla-nodes.$(NAMESPACE).svc:2379"}
            # This list is the same for any number of pods. A node with an empty volume only joins.
            - name: FLOTILLA_JOIN
              value: >-
                flotilla-0.flotilla-nodes.$(NAMESPACE).svc:2379,
                flotilla-1.flotilla-nodes.$(NAMESPACE).svc:2379,
                flotilla-2.flotilla-nodes.$(NAMESPACE).svc:2379
            # Commands in the pod use this.
            - {name: FLOTILLA_ENDPOINTS, value: $(FLOTILLA_ADVERTISE_ADDR)}
            - {name: FLOTILLA_ADDR, value: "0.0.0.0:2379"}
            - {name: FLOTILLA_DATA_DIR, value: /var/lib/flotilla/node}
            - {name: FLOTILLA_TOKEN_FILE, value: /etc/flotilla/secret/token}
          ports: [{name: grpc, containerPort: 2379}]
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
            # The default of FLOTILLA_MEMORY_BUDGET_BYTES is 1 GiB.
            requests: {cpu: 500m, memory: 1280Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/flotilla}
            - {name: token, mountPath: /etc/flotilla/secret, readOnly: true}
      volumes:
        - name: token
          secret: {secretName: flotilla-token, defaultMode: 0440}
  # Claims outlive their pods, so a mistaken `replicas` deletes no data.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
