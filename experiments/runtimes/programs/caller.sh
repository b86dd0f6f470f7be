# caller.sh HOME [NAME=VALUE...] COMMAND... runs a command with the variables, limits and umask of a user's batch script.
home=$1
shift
umask 007
exec prlimit --nofile=1000:2000 --stack=16777216:33554432 --core=4096:8192 --memlock=65536:65536 \
	env -i PATH=/usr/bin:/bin HOME="$home" FROM_CALLER=yes name=caller caller.dotted=1 "$@"
