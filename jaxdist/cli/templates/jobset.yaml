# Trains on GPUs in several pods of a Kubernetes cluster with JobSet (https://jobset.sigs.k8s.io):
#
#   jaxdist launch --template jobset.yaml > jobset.yaml
#   kubectl apply -f jobset.yaml
#   kubectl logs -f -l jobset.sigs.k8s.io/jobset-name=jaxdist --prefix --tail=-1
#
# This file has never run on a real cluster. Change what is marked <-. Build the image yourself,
# with jaxdist[train,cuda] installed, and put the data on the volume with
# `jaxdist prepare cifar10 --data_dir /runs/tfds`. Guide: docs/pods.md. For TPUs: jobset_tpu.yaml.
#
# The pods join by the three JAX_ variables below. JAX's own detection would need the package
# `kubernetes` in the image and a service account that may read pods and jobs; without the package
# JAX warns that it is missing, which is harmless here. JAX's runtime trusts whoever reaches it:
# let a NetworkPolicy keep other pods away.
apiVersion: jobset.x-k8s.io/v1alpha2
kind: JobSet
metadata:
  name: jaxdist
spec:
  network:
    enableDNSHostnames: true # JobSet makes a headless service of its own name
    publishNotReadyAddresses: true
  failurePolicy:
    maxRestarts: 10 # all pods restart when one fails or is evicted, and resume from the checkpoint
    rules:
      - name: badInputOrDivergence # as matched by podFailurePolicy below
        action: FailJobSet
        onJobFailureReasons: [PodFailurePolicy]
  replicatedJobs:
    - name: workers
      replicas: 1
      template:
        spec:
          completionMode: Indexed # gives each pod its number
          parallelism: 4 # <- pods, the same three times
          completions: 4 # <-
          backoffLimit: 0 # a pod cannot come back alone
          podFailurePolicy:
            rules:
              - action: FailJob # a restart would only repeat these
                onExitCodes: {containerName: train, operator: In, values: [2, 3]}
          template:
            spec:
              restartPolicy: Never
              terminationGracePeriodSeconds: 120 # from SIGTERM, at which all save, to SIGKILL
              containers:
                - name: train
                  image: registry.example.com/jaxdist:latest # <-
                  command: [python, -m, jaxdist, train, --unfinished_status=75]
                  args: # <-
                    - --config=cifar10_pod
                    - --data.data_dir=/runs/tfds
                    - --workdir=/runs/a
                  env:
                    - name: JAX_COORDINATOR_ADDRESS # JOBSET-JOB-0-0.JOBSET
                      value: jaxdist-workers-0-0.jaxdist:8476
                    - name: JAX_NUM_PROCESSES
                      value: "4" # <-
                    - name: JAX_PROCESS_ID
                      valueFrom:
                        fieldRef:
                          fieldPath: metadata.annotations['batch.kubernetes.io/job-completion-index']
                    - name: PYTHONUNBUFFERED
                      value: "1"
                  ports:
                    - containerPort: 8476
                  resources:
                    limits:
                      nvidia.com/gpu: 1 # <- all that one pod gets are used by its one process
                  volumeMounts:
                    - name: runs
                      mountPath: /runs
              volumes:
                - name: runs
                  persistentVolumeClaim:
                    claimName: jaxdist-runs # <- a claim that all pods can write: ReadWriteMany
