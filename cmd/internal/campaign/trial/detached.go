package trial

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/protocol/text"
	"fermata/protocol/wait"
)

// The scripts of a detached load share a directory, which is another after each boot. It is in memory, where
// faults of disks do not reach it, unless logind may clear that (RemoveIPC) or a checkpoint has it in /tmp.
const (
	findDir = `read -r boot </proc/sys/kernel/random/boot_id; dir=${TMPDIR:-/tmp}/fermata-load-$boot-$index
if [ -z "$TMPDIR" ] && ! [ -e "$dir" ] && [ -w /dev/shm ] && { [ -O /dev/shm ] || ! [ -d /run/systemd/system ]; }; then
	dir=/dev/shm/${dir##*/}
fi
`
	// launchScript begins the command $job in a session of its own, unless that runs or nobody has seen its end. It
	// waits for that session, because the end of the login may kill what is still in the old one.
	launchScript = `command -v setsid >/dev/null || { echo "it needs setsid"; exit 126; }
[ -O "$dir" ] && [ -e "$dir/seen" ] && rm -r "$dir"
if mkdir -m 700 "$dir" 2>/dev/null; then
	setsid sh -c 'echo $$ >"$2/pid"; ("${SHELL:-sh}" -c "$1"; echo $? >"$2/new"; mv "$2/new" "$2/status") 2>&1 |
		tail -c 4096 >"$2/out"' sh "$job" "$dir" </dev/null >/dev/null 2>&1 &
	until [ -s "$dir/pid" ]; do sleep 0.01; done
fi
[ -O "$dir" ] || { echo "it needs $dir"; exit 126; }`
	// lookScript prints atWork, or ends like the command has. The output is missing while a child keeps it open.
	lookScript = `alive() { grep -qs '^State:.[^ZX]' "/proc/$(cat "$dir/pid")/status"; }
if alive && ! [ -e "$dir/status" ]; then echo ` + atWork + `; exit; fi
: >"$dir/seen"
[ -e "$dir/status" ] || { echo "it was killed"; exit 137; }
! alive || sleep 0.3
cat "$dir/out"; read -r status <"$dir/status"; exit "$status"`
	atWork = "fermata-load-is-at-work"
)

// detachedLoad is a command that needs no login to go on.
type detachedLoad struct {
	*carried
	step  scenario.Step
	guest string
	index int
}

func (d detachedLoad) run(ctx context.Context, script string) result {
	variables := fmt.Sprintf("index=%d job=%s; ", d.index, text.Command(d.script(d.step.Run)))
	return d.runScript(ctx, d.step, d.guest, variables+findDir+script)
}

func (d detachedLoad) launch(ctx context.Context) result {
	ctx, cancel := context.WithTimeout(ctx, d.step.Timeout)
	defer cancel()
	return d.run(ctx, launchScript)
}

// await looks from time to time, and once more when the phase is over: a fault may have kept the guest from answering.
func (d detachedLoad) await(ctx context.Context) result {
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		last := wait.For(d.repeating, pause) != nil || d.repeating.Err() != nil
		switch r := d.run(ctx, lookScript); {
		case errors.Is(context.Cause(ctx), errSilent):
			return unknown("%v", errSilent)
		case ctx.Err() != nil:
			return cutShort("")
		case !r.passed() || !strings.Contains(r.output, atWork):
			return r
		case last:
			return cutShort("")
		}
	}
}
