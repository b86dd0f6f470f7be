#!/bin/sh
# sbatch --nodes=2 --time=4:00:00 job.sh cluster.yaml
#SBATCH --requeue --open-mode=append
exec fermata slurm run "$@"
