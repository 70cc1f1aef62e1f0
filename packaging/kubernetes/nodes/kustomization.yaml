# Three nodes with a token: `kubectl apply -k .`, and then `flotilla init` once. See docs/operate/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: flotilla
resources: [node.yaml]
images:
  # There is no published image: name the one that you have built and pushed.
  - name: flotilla
    newName: registry.example/flotilla
    newTag: 0.3.0
