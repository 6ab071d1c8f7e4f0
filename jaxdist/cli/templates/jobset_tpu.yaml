# Trains on a TPU slice in Google Kubernetes Engine with JobSet (https://jobset.sigs.k8s.io):
#
#   jaxdist launch --template jobset_tpu.yaml > jobset_tpu.yaml
#   kubectl apply -f jobset_tpu.yaml
#   kubectl logs -l jobset.sigs.k8s.io/jobset-name=jaxdist --prefix --tail=20
#
# This file has never run on a real cluster. Change what is marked <-. Build the image yourself,
# with jaxdist[train,tpu,gcs] installed, and put the data in the bucket with
# `jaxdist prepare cifar10 --data_dir gs://BUCKET/tfds`. Guide: docs/pods.md.
#
# As written it takes a v5e-64: an 8x8 slice, 16 hosts with 4 chips each. JAX finds the other hosts
# from the variables that GKE sets in each pod. JAX's runtime trusts whoever reaches it: let a
# NetworkPolicy keep other pods away.
apiVersion: jobset.x-k8s.io/v1alpha2
kind: JobSet
metadata:
  name: jaxdist
  annotations: # each replica gets a node pool, which is one slice, to itself
    alpha.jobset.sigs.k8s.io/exclusive-topology: cloud.google.com/gke-nodepool
spec:
  network:
    enableDNSHostnames: true
    publishNotReadyAddresses: true
  failurePolicy:
    maxRestarts: 10 # all pods restart when one fails or is evicted, and resume from the checkpoint
    rules:
      - name: badInputOrDivergence # as matched by podFailurePolicy below
        action: FailJobSet
        onJobFailureReasons: [PodFailurePolicy]
  replicatedJobs:
    - name: slice
      replicas: 1
      template:
        spec:
          completionMode: Indexed
          parallelism: 16 # <- hosts: the topology's chips divided by google.com/tpu below
          completions: 16 # <- the same
          backoffLimit: 0 # a pod cannot come back alone
          podFailurePolicy:
            rules:
              - action: FailJob # a restart would only repeat these
                onExitCodes: {containerName: train, operator: In, values: [2, 3]}
          template:
            spec:
              restartPolicy: Never
              terminationGracePeriodSeconds: 300 # from SIGTERM, at which all save, to SIGKILL
              serviceAccountName: jaxdist # <- one that may read and write the bucket
              nodeSelector:
                cloud.google.com/gke-tpu-accelerator: tpu-v5-lite-podslice # <-
                cloud.google.com/gke-tpu-topology: 8x8 # <-
              containers:
                - name: train
                  image: registry.example.com/jaxdist:latest # <-
                  command: [python, -m, jaxdist, train, --unfinished_status=75]
                  args: # <-
                    - --config=cifar10_pod
                    - --data.data_dir=gs://BUCKET/tfds
                    - --workdir=gs://BUCKET/runs/a
                  env:
                    - name: PYTHONUNBUFFERED
                      value: "1"
                  ports:
                    - containerPort: 8471 # the TPU runtime
                    - containerPort: 8482 # JAX's coordinator
                  resources:
                    limits:
                      google.com/tpu: 4 # <- all chips of a host
