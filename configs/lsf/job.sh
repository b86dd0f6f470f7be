#!/bin/sh
#BSUB -r -Q 75 -W 4:00
# -Q 75 requeues a job that exits with status 75. LSB_MCPU_HOSTS has each host and its number of slots.
echo "$LSB_MCPU_HOSTS" | xargs -n 2 | cut -d ' ' -f 1 >".hosts.$LSB_JOBID"
# LSF uses IDs again. The name of the job's file also has the time of its submission, so no later job has this key.
exec fermata job run cluster.yaml --job "$LSB_JOBID-$LSB_JOBINDEX" --time 4h \
	--key "$(basename "${LSB_JOBFILENAME:-$LSB_JOBID}")-$LSB_JOBINDEX" \
	--nodes "$(wc -l <".hosts.$LSB_JOBID")" --launcher "blaunch -u .hosts.$LSB_JOBID"
