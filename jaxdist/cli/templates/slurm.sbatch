#!/bin/bash
# Trains on several nodes by SLURM, one process per GPU. From the folder that holds .venv:
#
#   jaxdist launch --template slurm.sbatch > slurm.sbatch
#   jaxdist prepare cifar10
#   sbatch slurm.sbatch runs/a --config cifar10_pod
#
# The first argument is the run's folder; the others go to `jaxdist train`.
#
# This script has never run on a real cluster; it is tested against a mock srun and scontrol. Change
# the numbers below and how Python is found. All nodes must share the environment, the data and the
# run's folder.
#
# The processes join by themselves: JAX reads SLURM_JOB_ID, SLURM_STEP_NODELIST, SLURM_NTASKS,
# SLURM_PROCID and SLURM_LOCALID, which srun sets (a plain `python` in this script would be alone),
# and process 0 listens on the first node at port 61440 + job id % 4096.
#
# Task i of a node takes the i-th GPU that it sees, so each must see all GPUs of the node that the
# job has: no --gpus-per-task, no --gpu-bind (https://github.com/jax-ml/jax/issues/28194). For one
# process per node: --ntasks-per-node=1, and export JAX_LOCAL_DEVICE_IDS=0,1,2,3. Without GPUs:
# leave out --gres, and export JAX_PLATFORMS=cpu.
#
#SBATCH --job-name=jaxdist
#SBATCH --output=%x-%j.log
#SBATCH --open-mode=append
#SBATCH --nodes=2
#SBATCH --gres=gpu:4
#SBATCH --ntasks-per-node=4
#SBATCH --cpus-per-task=8
#SBATCH --time=04:00:00
#SBATCH --requeue
# SIGTERM to the tasks 300 s before the time is over: all agree on a step, save, and exit with 75.
#SBATCH --signal=TERM@300

RESTARTS=10 # how often an unfinished run is requeued; raise it for runs of many time limits

source .venv/bin/activate || exit 2

workdir=${1:?the folder of the run is needed}
shift

# Every task gets time to exit by itself: srun would report a killed task's status instead.
srun --label --kill-on-bad-exit=0 --wait=180 --cpus-per-task="$SLURM_CPUS_PER_TASK" \
    python -m jaxdist train --workdir "$workdir" --unfinished_status 75 "$@"
status=$?

# Requeue after any status but 0 (finished), 2 (bad input) and 3 (diverged). The same command
# resumes from the last checkpoint.
if [[ $status != [023] && ${SLURM_RESTART_COUNT:-0} -lt $RESTARTS ]]; then
    scontrol requeue "$SLURM_JOB_ID"
fi
exit $status
