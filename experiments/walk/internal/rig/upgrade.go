package rig

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"fermata/experiments/result"
)

// upgradeScript mounts one of two copies of the binary in its place: the one that is not there now.
const upgradeScript = `copy=$1.a
[ ! "$copy" -ef "$0" ] || copy=$1.b
[ -e "$copy" ] || cp "$0" "$copy"
mount -n --bind "$copy" "$0"`

// Upgrade gives the host another file with the same binary, and tells its daemon to end, as a package's script does.
func (h *Host) Upgrade(ctx context.Context) error {
	script := h.command(context.WithoutCancel(ctx), "sh", "-ec", upgradeScript, h.rig.cfg.Fermata, h.rig.Path("binary"))
	if err := run(script); err != nil {
		return err
	}
	h.since.Store(0)
	_ = h.daemon.Load().Signal(syscall.SIGTERM) // a fault may have ended it already
	return nil
}

// StartQEMU starts a QEMU on the host that is not Fermata's. The words of line come before the further arguments.
func (h *Host) StartQEMU(ctx context.Context, line string, more ...string) (end func(), _ error) {
	binary, err := exec.LookPath(result.QEMU)
	if err != nil {
		return func() {}, err
	}
	ctx, kill := context.WithCancel(ctx)
	cmd := h.command(ctx, append(append([]string{binary}, strings.Fields(line)...), more...)...)
	cmd.Stderr = os.Stderr
	return func() {
		kill()
		_ = cmd.Wait() // it was killed, has never started, or has been waited for
	}, cmd.Start()
}

// SpoilSpill overwrites the start of each piece of memory that the agent has spilled, and reports whether it has any.
func (h *Host) SpoilSpill() (found bool) {
	const piece = 2 << 20
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", h.daemon.Load().Pid)) // the pattern is valid
	for _, link := range links {
		// The agent may close the descriptor and use its number again at any time, so only our own counts.
		if target, _ := os.Readlink(link); !strings.HasPrefix(target, h.Dir(Spill)+"/#") {
			continue
		}
		f, err := os.OpenFile(link, os.O_WRONLY, 0)
		if err != nil {
			continue
		}
		target, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", f.Fd()))
		if info, err := f.Stat(); err == nil && strings.HasPrefix(target, h.Dir(Spill)+"/#") {
			for at := int64(0); at < info.Size(); at += piece {
				_, err := f.WriteAt([]byte("harm"), at)
				found = found || err == nil
			}
		}
		_ = f.Close() // what it has not written does no harm
	}
	return found
}
