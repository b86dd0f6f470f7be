#!/bin/sh
#PBS -r y -l select=1,walltime=4:00:00
# Only operators may requeue a job, so this one submits its successor, which continues by the key.
# Jobs with the same name and the same directory continue each other's work. qdel ends the series.
cd "$PBS_O_WORKDIR" || exit
exec fermata job run cluster.yaml --job "$PBS_JOBID" --key "$PBS_JOBNAME@$(pwd -P)" --time 4h \
	--nodes "$(sort -u "$PBS_NODEFILE" | wc -l)" --launcher 'pbsdsh --' \
	--requeue 'qsub -N "$PBS_JOBNAME" -W "depend=afterany:$PBS_JOBID" job.sh'
