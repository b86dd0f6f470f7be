package lifecycle

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"fermata/imageio/vfs/faultfs"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/hostfile"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/mustrun"
	"fermata/protocol/wait/waittest"
)

// TestHostFiles_HangHoldsNobody lets the file system of kernels and base images hang. Each use of
// them must end with its context or at the limit, and files elsewhere must stay readable.
func TestHostFiles_HangHoldsNobody(t *testing.T) {
	mustrun.Need(t, mustrun.FUSE)
	faulty, mount := faultfs.Temp(t)
	hung, healthy := filepath.Join(mount, "file"), filepath.Join(t.TempDir(), "file")
	if err := errors.Join(os.WriteFile(hung, []byte{1}, 0o600), os.WriteFile(healthy, []byte{1}, 0o600)); err != nil {
		t.Fatal(err)
	}
	k := keeperOf(t)
	image := &api.GuestImage{Files: []*api.BaseFile{{Disk: "root", SizeBytes: 1}}}
	spec := func(path, format string) *api.GuestSpec {
		return &api.GuestSpec{Kernel: path, Disks: []*api.DiskSpec{{Name: "root", Path: path, Format: format, ReadOnly: true}}}
	}
	check := func(ctx context.Context, path string) error {
		return (&guestCheck{keeper: k, spec: spec(path, "raw"), image: image}).disks(ctx)
	}
	uses := map[string]func(context.Context, *builder) error{
		"copy a kernel": func(ctx context.Context, b *builder) error { return b.placeFiles(ctx) },
		"read a header": func(ctx context.Context, b *builder) error {
			disks, err := b.placeDisks(ctx)
			k.Files.CloseDisks(disks)
			return err
		},
		"check a base image": func(ctx context.Context, _ *builder) error { return check(ctx, hung) },
		"identify a base image": func(ctx context.Context, _ *builder) error {
			_, err := k.Images.Below(ctx, "c", "g1", spec(hung, "raw").Disks, &hostfile.Bases{})
			return err
		},
	}
	// The hang ends eventually, so that a use that waits for it fails the test.
	hang, end := context.WithTimeout(t.Context(), 30*time.Second)
	defer end()
	for want, limit := range map[fault.Class]time.Duration{fault.Aborted: time.Hour, fault.Unavailable: 100 * time.Millisecond} {
		k.Files = hostfile.NewFiles(hostfile.Rules{Allowed: []string{"/"}}, limit)
		k.Images = hostfile.NewImages(k.Files, k.Host.Journal, func(work func() error) error { return work() })
		for name, use := range uses {
			ctx, cancel := context.WithCancel(t.Context())
			faulty.Rule(func(faultfs.Op, string) faultfs.Fault {
				if want == fault.Aborted {
					cancel()
				}
				return faultfs.Fault{Wait: hang.Done()}
			})
			err := use(ctx, &builder{keeper: k, guest: &guest.Guest{Spec: spec(hung, "qcow2"), Dir: t.TempDir()}})
			cancel()
			if hang.Err() != nil || fault.ClassOf(err) != want || !strings.Contains(err.Error(), hung) {
				t.Fatalf("%s: %v, want class %s and the path while the file system hangs", name, err, want)
			}
		}
		if want == fault.Aborted { // with the short limit, a busy machine might fail this
			if err := check(hang, healthy); hang.Err() != nil || fault.ClassOf(err) != fault.Mismatch {
				t.Errorf("a base image elsewhere: %v, want it read and found to differ", err)
			}
		}
	}
	end()
	waittest.Until(t, 30*time.Second, "the abandoned calls to close their files", func() bool {
		open, _ := filepath.Glob("/proc/self/fd/*") // the pattern is valid
		return !slices.ContainsFunc(open, func(fd string) bool {
			path, err := os.Readlink(fd)
			return err == nil && path == hung
		})
	})
}
