package labrun

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"fermata/experiments/guests"
)

const bootBudget = 10 * time.Minute

// Spec returns the specification of a cluster of the guests that app describes. Each has memoryMiB of
// memory, and one card on a common network. guestDir contains the guests' image.
func Spec(clusterName, guestDir string, memoryMiB int, app guests.Cluster) (string, error) {
	guestDir, err := filepath.Abs(guestDir)
	if err != nil {
		return "", err
	}
	if err := app.Validate(); err != nil {
		return "", fmt.Errorf("describe guests: %w", err)
	}
	kernel, initrd := guests.ImageFiles(guestDir)
	var b strings.Builder
	fmt.Fprintf(&b, "name: %s\nnetworks:\n  - name: lan\ndefaults:\n  accel: tcg\n  memory: %dMiB\n", clusterName, memoryMiB)
	fmt.Fprintf(&b, "  kernel: %s\n  initrd: %s\n  nics:\n    - network: lan\nguests:\n", kernel, initrd)
	for i := 1; i <= app.Count; i++ {
		fmt.Fprintf(&b, "  - name: %s\n    cmdline: %q\n", guests.Name(i), app.Cmdline(i))
	}
	return b.String(), nil
}

// BringGuests creates and starts the cluster of Spec, with more lines at the end of its specification. It
// returns when working has returned true for the console of every guest.
func (s *Scratch) BringGuests(ctx context.Context, clusterName, guestDir string, memoryMiB int, app guests.Cluster, working func(console []byte) bool, more ...string) error {
	spec, err := Spec(clusterName, guestDir, memoryMiB, app)
	if err != nil {
		return err
	}
	if err := s.Bring(ctx, clusterName, spec+strings.Join(more, "\n")); err != nil {
		return err
	}
	consoles := Consoles{Lab: s.Lab, Cluster: clusterName, Count: app.Count}
	return consoles.Await(ctx, bootBudget, "all guests to be at work", func(all map[string][]byte) (bool, error) {
		for _, console := range all {
			if !working(console) {
				return false, nil
			}
		}
		return true, nil
	})
}

// Unattended gives a running cluster automatic checkpoints and automatic recovery. policy are further flags of
// "cluster policy set". The cluster is restarted once, so that its guests are fenced.
func (l *Lab) Unattended(ctx context.Context, clusterName string, every time.Duration, policy ...string) error {
	for _, args := range [][]string{
		{"checkpoint", clusterName},
		append([]string{"cluster", "policy", "set", clusterName, "--every", every.String(), "--recovery", "auto", "--reset-after", "0s"}, policy...),
		{"rollback", clusterName},
	} {
		if err := l.Command(ctx, io.Discard, nil, args...); err != nil {
			return err
		}
	}
	return nil
}
