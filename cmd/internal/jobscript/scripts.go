package jobscript

// The scripts need a POSIX shell, and setsid and readlink, which BusyBox has as well. A later version may continue a
// job that this one has begun, so the files in $state are a format:
//
//	begun    a symbolic link to "BOOT-ID PID" of the supervisor
//	status   a symbolic link to the exit status
//	stdout, stderr, hosts
//
// A symbolic link appears at once with its content, only one process can create it, and it fits on a full disk.

const prelude = `state=$HOME/.fermata-job
`

// stagedFile in the working directory lists the entries that it had after staging. It is written last.
const stagedFile = ".fermata-staged"

const beganScript = `[ ! -L "$state/begun" ] || echo begun`

// prepareScript waits for the user's own cloud-config, which may mount the working directory, $1. It says whether the
// files are there, as they are if that directory is shared.
const prepareScript = `! command -v cloud-init >/dev/null || [ ! -d /run/cloud-init ] ||
	until [ -e /run/cloud-init/result.json ]; do sleep 1; done
mkdir -p -- "$1" || exit
[ ! -e "$1/` + stagedFile + `" ] || echo staged`

// stagedScript takes the working directory, and the command if that was copied.
const stagedScript = `cd -- "$1" || exit
[ -z "$2" ] || chmod u+x "$2" || exit
find . -mindepth 1 -maxdepth 1 -print0 >` + stagedFile + `.new && mv ` + stagedFile + `.new ` + stagedFile

// startScript takes the working directory, superviseScript, and the arguments of env. It reads the host file.
const startScript = `mkdir -p "$state" && cd -- "$1" || exit
[ ! -L "$state/begun" ] || exit 0
supervise=$2; shift 2
cat >"$state/hosts" && : >>"$state/stdout" && : >>"$state/stderr" || exit
[ -p "$state/out" ] || mkfifo "$state/out" || exit
[ -p "$state/err" ] || mkfifo "$state/err" || exit
for name in FERMATA_HOSTFILE OMPI_MCA_orte_default_hostfile PRTE_MCA_prte_default_hostfile HYDRA_HOST_FILE \
	I_MPI_HYDRA_HOST_FILE; do export "$name=$state/hosts"; done
export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1
setsid sh -c "$supervise" fermata "$state" "$@" </dev/null >/dev/null 2>>"$state/trouble" &
waited=0
until [ -L "$state/begun" ]; do
	[ $((waited += 1)) -le 600 ] || { cat "$state/trouble" >&2; exit 1; }
	sleep 0.1
done`

// superviseScript runs the command unless another supervisor was first. The command has its own process group, for
// "kill 0". It writes to pipes, because "echo >/dev/stderr" would truncate a file. Processes that it leaves behind may
// keep them open for five seconds.
const superviseScript = `state=$1; shift
ln -s "$(cat /proc/sys/kernel/random/boot_id) $$" "$state/begun" || exit
sync "$state"
cat "$state/out" >>"$state/stdout" & out=$!
cat "$state/err" >>"$state/stderr" & err=$!
setsid env "$@" >"$state/out" 2>"$state/err"
status=$?
{ trap 'kill $!; exit' TERM; sleep 5 & wait; kill "$out" "$err"; } & limit=$!
wait "$out" "$err"
kill "$limit"
ln -s "$status" "$state/status"`

// followScript prints all output from the beginning, and ends when the supervisor has.
const followScript = `exec 3<"$state/stdout" 4<"$state/stderr"
set -- $(readlink "$state/begun")
[ "$1" = "$(cat /proc/sys/kernel/random/boot_id)" ] && runs=yes || runs=
while :; do
	[ ! -L "$state/status" ] && [ -e "/proc/$2/fd/0" ] || runs= # a zombie has no descriptors
	cat <&3 && cat <&4 >&2 || exit
	[ -n "$runs" ] || exit 0
	sleep 1
done`

const statusScript = `readlink "$state/status" || :`

// entriesScript lists the entries of the working directory after staging, an empty name, and the present ones.
const entriesScript = `cd -- "$1" && cat ` + stagedFile + ` && printf '\0' && find . -mindepth 1 -maxdepth 1 -print0`

// changedScript lists the files that were written after staging.
const changedScript = `cd -- "$1" && { find . -type f -newer ` + stagedFile + ` -print0 || :; }`

// matchScript lists the files that match the pattern $2.
const matchScript = `cd -- "$1" || exit
IFS=
for name in $2; do [ ! -e "$name" ] || printf '%s\0' "$name"; done`
