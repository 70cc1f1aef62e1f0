# Three schedulers, three stores and two gateways with TLS: `kubectl apply -k .`. See docs/operate/separate-servers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: flotilla
resources: [scheduler.yaml, store.yaml, gateway.yaml]
images:
  # There is no published image: name the one that you have built and pushed.
  - name: flotilla
    newName: registry.example/flotilla
    newTag: 0.3.0
