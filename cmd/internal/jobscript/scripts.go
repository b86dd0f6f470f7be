package jobscript

import (
	"fermata/cmd/internal/results"
)

// The scripts need what package shell names, and setsid. Another release may continue a job that this one has begun,
// so the files in $state are a format. These are symbolic links:
//
//	instance  to the Shell.Instance of the cluster to which the others belong
//	job       to the start of the command; see start.String
//	dir       to its working directory
//	binds     to any word, if the guests have directories of the site; see package share
//	lacked    to the name of a command that standInScript could not run
//	full      to any word, if the disk of the working directory has been full; it may be in spare instead
//	begun     to "BOOT-ID PID" of the supervisor
//	status    to the exit status
//	spare     to a directory in memory; if the disk has been full, it has the rest of stdout and stderr, or status
//	history   to a random word that the job chooses once the command has ended
//
// A symbolic link appears at once with its content, only one process can create it, and it fits on a full disk. The
// files are stdout, stderr and hosts, and host.TOKEN with the baseline of package results. Each guest has
// staged.TOKEN.GUEST, its listing, and a link of that name with .kills, for memoryScript.
// input.go has the files of the standard input, and command.go those of the surroundings.
// A job of 78b78aa6 or earlier has only begun, status, stdout, stderr and hosts.

const (
	stateInHome = ".fermata-job"
	prelude     = `state=$HOME/` + stateInHome + "\n"
	clockFile   = stateInHome + "/clock" // see guestclock.Note
)

// lookScript takes the instance, and removes what another cluster has left on a disk that was saved as an image. Notes
// without an instance are ours if they are from this boot. If the command has begun, it prints that, job, dir
// and binds.
const lookScript = `owner=$(readlink "$state/instance")
if [ "$owner" != "$1" ]; then
	begun=$(readlink "$state/begun")
	[ -z "$owner" ] && [ "${begun% *}" = "$(cat /proc/sys/kernel/random/boot_id)" ] || rm -rf "$state" || exit
	mkdir -p "$state" && ln -s "$1" "$state/instance" || exit
fi
[ ! -L "$state/begun" ] || printf 'begun\0%s\0%s\0%s' "$(readlink "$state/job")" "$(readlink "$state/dir")" \
	"$(readlink "$state/binds")"`

// prepareScript makes the working directory, $1. It says whether the guest has its listing, $2, or else whether the
// directory has the mark of the token $3.
const prepareScript = killsFunction + `mkdir -p -- "$1" || exit
[ ! -e "$HOME/$2" ] || { printf staged; exit; }
mkdir -p "$state" && ln -sfn "$(kills)" "$HOME/$2.kills"
[ "$(readlink -- "$1/` + results.Marker + `")" != "$3" ] || printf shared`

// markScript lets other guests see that they share the working directory, $1, with the first.
const markScript = `cd -- "$1" && rm -f ` + results.Marker + ` && ln -s "$2" ` + results.Marker

const (
	// storeBaselineScript prints something if another attempt has begun to stage.
	storeBaselineScript = `cat >"$state/host.$1" && set -- "$state"/host.* && printf %s "$2"`
	baselineScript      = `[ ! -e "$state/host.$1" ] || cat "$state/host.$1"`
)

// startScript takes the working directory, the start, superviseScript, and the arguments of env. It reads the host
// file.
const startScript = `mkdir -p "$state" && cd -- "$1" || exit
[ ! -L "$state/begun" ] || exit 0
for memory in /dev/shm /run /tmp "$state"; do [ ! -d "$memory" ] || [ ! -w "$memory" ] || break; done
rm -f ` + results.Marker + ` && ln -sfn -- "$1" "$state/dir" && ln -sfn "$2" "$state/job" || exit
[ -L "$state/spare" ] || ln -s "$(mktemp -u "$memory/fermata-XXXXXX")" "$state/spare" || exit
supervise=$3; shift 3
cat >"$state/hosts" && : >>"$state/stdout" && : >>"$state/stderr" || exit
[ -p "$state/out" ] || mkfifo "$state/out" || exit
[ -p "$state/err" ] || mkfifo "$state/err" || exit
[ -p "$state/in" ] || mkfifo "$state/in" || exit
setsid sh -c "$supervise" fermata "$state" "$@" </dev/null >/dev/null 2>>"$state/trouble" &
waited=0
until [ -L "$state/begun" ]; do
	[ $((waited += 1)) -le 600 ] || { cat "$state/trouble" >&2; exit 1; }
	sleep 0.1
done`

// presentScript prints those of the directories on its input that $1 has already, with something in them.
const presentScript = `cd -- "$1" && xargs -0 -r sh -c 'for dir; do
	[ ! -d "$dir" ] || [ -z "$(find "./$dir/." ! -name . | head -n 1)" ] || printf "%s\0" "$dir"
done' sh`

// keepFunction copies its input to the file $1. cat would drop what it has read when the disk is full. So each piece
// goes through a buffer in memory, which has its pages from the beginning, and no name. The position in the buffer
// gives the size of the piece, which the dd of BusyBox does not print. Once the disk has refused a piece, the rest goes
// to the spare directory. If that is full, too, it is dropped, and the command lives on.
const keepFunction = `keep() {
	piece() {
		{ dd bs=32768 count=1 >&6 2>/dev/null && read -r pos n </proc/self/fdinfo/6; } 6<>/proc/self/fd/5 && [ "$n" -gt 0 ]
	}
	show() { dd if=/proc/self/fd/5 bs="$n" count=1 2>/dev/null; }
	size=0
	if buffer=$(mktemp "$spare.XXXXXX") && exec 5<>"$buffer" && rm "$buffer" && piece </dev/zero; then
		while piece; do
			if ! show >>"$state/$1"; then
				mkdir -p -m 700 "$spare"
				show | tail -c +$(($(stat -c %s "$state/$1") - size + 1)) >"$spare/$1" && cat >>"$spare/$1"
				exec cat >/dev/null
			fi
			size=$((size + n))
			[ "$n" = 32768 ] || sleep 0.1
		done
	fi
	cat >>"$state/$1" || cat >/dev/null
}
`

// superviseScript runs the command unless another supervisor was first. The command has its own process group, for
// "kill 0". It writes to pipes, because "echo >/dev/stderr" would truncate a file. Processes that it leaves behind may
// keep them open for five seconds. That time is taken in many steps, so that it grows where keep is slow.
const superviseScript = keepFunction + feedFunction + `state=$1; shift
ln -s "$(cat /proc/sys/kernel/random/boot_id) $$" "$state/begun" || exit
sync "$state"
spare=$(readlink "$state/spare")
keep stdout <"$state/out" & out=$!
keep stderr <"$state/err" & err=$!
input=/dev/null feeder=
[ ! -e "$state/stdin" ] || input=$state/stdin
if [ -L "$state/stdin.pipe" ]; then input=$state/in; feed >"$input" & feeder=$!; fi
setsid env "$@" >"$state/out" 2>"$state/err" <"$input"
status=$?
[ -z "$feeder" ] || kill "$feeder" 2>/dev/null
{ turn=0; while [ $((turn += 1)) -le 50 ]; do sleep 0.1; done; kill "$out" "$err"; } & limit=$!
wait "$out" "$err"
kill "$limit"
ln -s "$status" "$state/status" || { mkdir -p -m 700 "$spare" && ln -s "$status" "$spare/status"; }`

// The statuses with which followScript reports a full disk.
const (
	homeIsFull    = 98
	workDirIsFull = 99
)

// fullFunction succeeds if the file system of $1 has less than a MiB left, or no inode.
const fullFunction = `full() {
	set -- $(stat -f -c '%a %S %b %d %c' -- "$1" 2>/dev/null)
	{ [ "${3:-0}" -gt 0 ] && [ $(($1 * $2)) -lt 1048576 ]; } || { [ "${5:-0}" -gt 0 ] && [ "$4" = 0 ]; }
}
`

// fullScript prints a word if the file system of $1 is full.
const fullScript = fullFunction + `! full "$1" || echo full`

// followScript prints all output from the beginning, and ends when the supervisor has. If it is given the working
// directory, it also ends when a disk is full. A spare file is opened before the one that it continues is read, because
// that one does not grow afterwards.
const followScript = fullFunction + `exec 3<"$state/stdout" 4<"$state/stderr" 5</dev/null 6</dev/null
spare=$(readlink "$state/spare") || spare=$state/spare
dir=$1 turn=0 out= err=
mark() { ln -sfn yes "$state/full" || { mkdir -p -m 700 "$spare" && ln -sfn yes "$spare/full"; }; } 2>/dev/null
set -- $(readlink "$state/begun")
[ "$1" = "$(cat /proc/sys/kernel/random/boot_id)" ] && runs=yes || runs=
while :; do
	[ ! -L "$state/status" ] && [ -e "/proc/$2/fd/0" ] || runs= # a zombie has no descriptors
	[ -n "$out" ] || [ ! -e "$spare/stdout" ] || { exec 5<"$spare/stdout"; out=yes; }
	[ -n "$err" ] || [ ! -e "$spare/stderr" ] || { exec 6<"$spare/stderr"; err=yes; }
	cat <&3 && cat <&4 >&2 || exit
	[ -z "$out$err" ] || { cat <&5 && cat <&6 >&2; } || exit
	[ -z "$dir" ] || [ -z "$out$err" ] ||
		{ [ "$(stat -L -c %d -- "$dir")" != "$(stat -L -c %d "$state")" ] || mark; exit 98; }
	if [ -n "$dir" ] && { [ -z "$runs" ] || [ $((turn += 1)) = 10 ]; }; then
		turn=0
		! full "$dir" || { mark; exit 99; }
		! full "$state" || exit 98
	fi
	[ -n "$runs" ] || exit 0
	sleep 1
done`

// diskScript prints the line of df for a directory, by default that of the state.
const diskScript = `df -P -- "${1:-$state}" | tail -n 1`

// killsFunction prints how many processes the kernel has killed for lack of memory.
const killsFunction = `kills() { grep '^oom_kill ' /proc/vmstat | { read -r name count; echo "${count:-0}"; }; }
`

// memoryScript prints how many of these it has killed since the guest with the listing $1 was staged, if it was.
const memoryScript = killsFunction + `before=$(readlink "$HOME/$1.kills"); echo $(($(kills) - ${before:-0}))`

// statusScript prints the status, if there is one, and the history. $1 becomes that if there is none yet.
const statusScript = `readlink "$state/status" || readlink "$(readlink "$state/spare")/status" || exit 0
[ -L "$state/history" ] || ln -s "$1" "$state/history" 2>/dev/null
readlink "$state/history" || echo "$1"`

// historyScript fails unless the command has ended, and the history is $1 or could not be stored.
const historyScript = `[ -L "$state/status" ] || [ -L "$(readlink "$state/spare")/status" ] || exit
[ ! -L "$state/history" ] || [ "$(readlink "$state/history")" = "$1" ]`
