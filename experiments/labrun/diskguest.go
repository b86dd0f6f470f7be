package labrun

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"fermata/experiments/guests"
)

// workBudget limits how long a guest with disks may take to report progress.
const workBudget = 2 * time.Minute

// DiskSpec returns the specification of a cluster whose only guest is g. guestDir is the absolute path
// of the guests' image. Each of disks has the fields of one disk, such as "name: a, size: 1GiB".
func DiskSpec(clusterName, guestDir string, memoryMiB int, g guests.DiskGuest, disks ...string) string {
	kernel, initrd := guests.DiskImageFiles(guestDir)
	var list []string
	for _, d := range disks {
		list = append(list, "{"+d+"}")
	}
	return fmt.Sprintf(`name: %s
guests:
  - name: %s
    accel: tcg
    memory: %dMiB
    kernel: %s
    initrd: %s
    cmdline: %q
    guest_agent: true
    disks: [%s]
`, clusterName, guests.Name(1), memoryMiB, kernel, initrd, g.Cmdline(), strings.Join(list, ", "))
}

// DiskGuest is one incarnation of a guests.DiskGuest. Its methods do not need an agent.
type DiskGuest struct {
	*guests.Shell
	Dir string // has the files of its machine
}

// DiskGuest connects to the guest of a DiskSpec. The caller must call Close.
func (l *Lab) DiskGuest(ctx context.Context, clusterName string) (DiskGuest, error) {
	pattern := filepath.Join(l.Dir, "nodes", "*", "state", "guests", clusterName+"."+guests.Name(1), "agent.sock")
	found, _ := filepath.Glob(pattern) // a malformed pattern matches nothing
	if len(found) != 1 {
		return DiskGuest{}, fmt.Errorf("%d files match %s, want one", len(found), pattern)
	}
	dir := filepath.Dir(found[0])
	shell, err := guests.DialShell(ctx, dir)
	return DiskGuest{shell, dir}, err
}

// Overlay returns the path of the file that gets the guest's writes to a disk.
func (g DiskGuest) Overlay(disk string) string { return filepath.Join(g.Dir, "disk-"+disk+".qcow2") }

// Lines returns the lines of one kind on the guest's console. It returns an error if the guest has
// printed a line of the kind KIND-BAD, or if its kernel has reported an I/O error.
func (g DiskGuest) Lines(kind string) (lines []guests.Line, err error) {
	path := filepath.Join(g.Dir, "console.log")
	console, err := os.ReadFile(path)
	bad := bytes.Contains(console, []byte(" error, dev ")) // blk_print_req_error in block/blk-mq.c
	Each(console, func(l guests.Line) {
		bad = bad || l.Kind == kind+"-BAD"
		if l.Kind == kind {
			lines = append(lines, l)
		}
	})
	if bad {
		return nil, fmt.Errorf("the guest has found an error:\n%s", Tail(path))
	}
	return lines, err
}

// AwaitLines waits until Lines returns n more lines, or an error.
func (g DiskGuest) AwaitLines(ctx context.Context, kind string, n int) error {
	before, err := g.Lines(kind)
	if err != nil {
		return err
	}
	return Poll(ctx, workBudget, "the guest to print "+kind, func() (bool, error) {
		now, err := g.Lines(kind)
		return len(now) >= len(before)+n, err
	})
}
