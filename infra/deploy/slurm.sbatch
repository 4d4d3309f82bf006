#!/bin/bash
# Start Ray on the nodes of a Slurm job, and `nextscale run` on the first one. See docs/guide/cluster.md.
#
#     source .venv/bin/activate
#     sbatch --nodes 4 --gpus-per-node 8 infra/deploy/slurm.sbatch --recipe my.yaml --home /shared/home
#
#SBATCH --job-name=nextscale
#SBATCH --exclusive
#SBATCH --mem=0
#SBATCH --time=24:00:00
#SBATCH --requeue
#SBATCH --open-mode=append
#SBATCH --signal=B:USR1@120
# Without this, the job inherits the login node's limit on locked memory, and RDMA fails.
#SBATCH --propagate=NONE
set -euo pipefail

command -v nextscale >/dev/null || { echo "nextscale is not on the PATH: activate its environment, then submit" >&2; exit 2; }
echo "job $SLURM_JOB_ID on $SLURM_JOB_NODELIST, start $((${SLURM_RESTART_COUNT:-0} + 1))"

# Signal only the run, so that Ray's workers can write a checkpoint. The wait must end before the time limit.
run=
stop_run() {
  kill -TERM "$run" 2>/dev/null || return 0
  for _ in {1..100}; do
    kill -0 "$run" 2>/dev/null || return 0
    sleep 1 || true
  done
}
# Slurm requeues a job that is preempted or loses a node, but not one that runs out of time.
trap 'echo "the time limit is near: requeueing"; stop_run; scontrol requeue "$SLURM_JOB_ID"; wait' USR1
# Slurm kills whatever is left when this script ends.
trap 'stop_run; exit 143' TERM

unset RAY_ADDRESS  # on one node, the run starts its own Ray, on loopback
if ((SLURM_JOB_NUM_NODES > 1)); then
  # Whoever reaches Ray's ports could otherwise run code as this user.
  RAY_AUTH_TOKEN=$(python -c 'import secrets; print(secrets.token_hex())')
  export RAY_AUTH_TOKEN RAY_AUTH_MODE=token RAY_USAGE_STATS_ENABLED=0 RAY_worker_niceness=0 RAY_task_oom_retries=4
  port=${NEXTSCALE_RAY_PORT:-6379}
  address=$(hostname):$port

  # Run Ray as a blocking step, so that Slurm ends it with the job. A daemon could outlive the job and keep the port.
  # Avoid $TMPDIR, which may be shared between nodes, or too long for the path of a socket.
  srun --nodelist "$SLURMD_NODENAME" --nodes 1 --ntasks 1 --cpu-bind none \
    python -P -m nextscale.infra.launching.ray_cli start --block --head --port "$port" \
    --include-dashboard=false --disable-usage-stats --temp-dir "/tmp/ray-$SLURM_JOB_ID" >/dev/null &
  until (: <>"/dev/tcp/$(hostname)/$port") 2>/dev/null; do
    kill -0 $! 2>/dev/null || { echo "Ray did not start; if port $port is taken, set NEXTSCALE_RAY_PORT" >&2; exit 1; }
    sleep 1
  done
  others=$((SLURM_JOB_NUM_NODES - 1))
  srun --exclude "$SLURMD_NODENAME" --nodes $others --ntasks $others --cpu-bind none \
    ray start --block --address "$address" >/dev/null &

  # The run plans for the nodes that it finds, so all must have joined.
  export RAY_ADDRESS=$address
  python -P - <<'PYTHON'
import os, sys, time
import ray

ray.init(logging_level="error")
wanted, deadline = int(os.environ["SLURM_JOB_NUM_NODES"]), time.monotonic() + 600
while (joined := sum(node["Alive"] for node in ray.nodes())) < wanted:
    if time.monotonic() > deadline:
        sys.exit(f"only {joined} of {wanted} nodes joined Ray: open its ports between the nodes")
    time.sleep(1)
print(f"Ray runs on {joined} nodes")
PYTHON
fi

# Run in the background, because bash handles a signal only while it waits.
nextscale run "$@" &
run=$!
wait $run
