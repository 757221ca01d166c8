# Three nodes on three hosts of a Kubernetes cluster: `raftlog docs deployment` says what to prepare.
#
# Deploy a release: change the image's tag or a variable. Run `raftlog check-release` in the new image, as the guide
#   does with check-release.json, which needs your variables too. Run `raftlog may-stop --wait` in a pod, and apply this file.
#   The hash of the pod template names the release, which takes over once most pods have it. The hash does not cover the
#   contents of a ConfigMap or Secret, so give a changed one a new name.
# A rollout is stuck: `raftlog status` says why. Run `kubectl rollout undo statefulset raftlog`. If Kubernetes does not
#   replace a new pod, delete that pod once `raftlog may-stop` allows it, and never an old pod.
# Drain a host: an eviction waits until all other pods are ready. Each pod needs a host of its own, so keep a spare host.
# Replace a volume: run `raftlog may-stop raftlog-2 --wait`, then delete the claim data-raftlog-2 and the pod. The new pod
#   replaces the member of its name. If a majority of the volumes is lost, see `raftlog docs lost-quorum`.
# Add nodes: run `kubectl scale statefulset raftlog --replicas=5`. The certificate fits any number of pods.
# Remove a node: run `raftlog member remove` for the highest number, scale down by one, and delete that pod's claim.
#   Scaling alone leaves a dead voter. With two replicas no pod may ever stop, so the second pod never becomes ready.
# Stop and start all pods: scale to 0 and back. The hook may keep the last pods for five minutes. The volumes stay.
#
# No pod can refuse to stop. If the cluster needs a pod, its hook waits for five minutes, and then the pod stops anyway.
# The cluster then stops serving until enough pods are back, but loses no acknowledged write.
# A forced deletion, a failed host and the memory limit leave no time for a snapshot. If that hits all pods and they return
# with a new release, `raftlog status` may ask for the previous release: undo the rollout, and update again once they are ready.
apiVersion: v1
kind: Service
metadata:
  name: raftlog # names of the pods: raftlog-0.raftlog.NAMESPACE.svc and so on
  labels: {app: raftlog}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other before they can be ready
  selector: {app: raftlog}
  ports:
    - {name: grpc, port: 7001}
    - {name: http, port: 7080}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: raftlog
spec:
  maxUnavailable: 1 # a drain waits until the previous pod is ready, which means that it carries its share again
  selector:
    matchLabels: {app: raftlog}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: raftlog
  labels: {app: raftlog}
spec:
  serviceName: raftlog
  replicas: 3 # further pods join by themselves; remove a member before you scale down
  podManagementPolicy: Parallel # no pod is ready before a majority runs; updates are still rolling
  minReadySeconds: 10
  selector:
    matchLabels: {app: raftlog}
  template:
    metadata:
      labels: {app: raftlog}
    spec:
      terminationGracePeriodSeconds: 600 # half for the preStop hook, and half for the snapshot of a clean stop
      automountServiceAccountToken: false
      enableServiceLinks: false # their variables could be mistaken for raftlog's own
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: raftlog}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: raftlog
          image: raftlog # built from the Dockerfile, with your state machine
          args:
            - serve
            - --data-dir=/data/node
            - --name=$(POD)
            - --listen=0.0.0.0:7001
            - --advertise=$(POD).$(DOMAIN):7001
            # The first three pods form the cluster. Later pods find it there, so this list never changes.
            - --cluster=raftlog-0.$(DOMAIN):7001,raftlog-1.$(DOMAIN):7001,raftlog-2.$(DOMAIN):7001
            - --http=0.0.0.0:7080
            - --tls-mutual
            - --machine=statemachines.kv:KeyValue
            - --accept-code=results # new code may change what commands do, because it runs only new commands
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: RAFTLOG_RELEASE # the hash of this pod template, so a new image or variable is a deployment
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['controller-revision-hash']"}}
            - {name: DOMAIN, value: raftlog.$(NAMESPACE).svc}
            - {name: RAFTLOG_NODES, value: "localhost:7001"} # for the probe, the hook, and for `kubectl exec`
            - {name: RAFTLOG_TLS_CA, value: /tls/ca.pem}
            - {name: RAFTLOG_TLS_CERT, value: /tls/raftlog.pem}
            - {name: RAFTLOG_TLS_KEY, value: /tls/raftlog.key}
          ports:
            - {name: grpc, containerPort: 7001}
            - {name: http, containerPort: 7080}
          # A rolling update stops the pod with the next lower number as soon as this pod is ready. That pod may be the
          # last that runs the code in force, so this pod counts as started only once the cluster can do without that pod.
          # Until then, this pod has no liveness check.
          startupProbe:
            exec: {command: [sh, -c, 'n=${POD##*-}; [ "$n" = 0 ] || raftlog may-stop "${POD%-*}-$((n - 1))"']}
            periodSeconds: 5
            timeoutSeconds: 30
            failureThreshold: 1000000 # restarting this pod would not help
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30 # a hung node neither finishes the preStop hook nor writes a snapshot
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # A hook can delay a stop, but cannot refuse it. If this hook fails, the pod's events give the reason.
            preStop:
              exec: {command: [sh, -c, 'raftlog may-stop "$POD" --wait 300s']}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            # For a state of up to 500 MB in memory. A snapshot or a deployment needs about three copies of the state,
            # plus 500 MiB for the node, its helper and the probe. A container that exceeds its limit is killed as a whole.
            # Replicas hold the same state, so that may hit all pods at once. The kubelet setting singleProcessOOMKill
            # (1.32 and later) kills only the snapshot process.
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tls
          secret: {secretName: raftlog-tls, defaultMode: 0440}
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}
