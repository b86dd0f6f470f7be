package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/erofs/go-erofs"

	"fermata/experiments/result"
)

// trial runs both arms on one image.
type trial struct {
	row
	image
	fermata string
	out     string // is empty when an arm begins
}

func measure(ctx context.Context, o options, s shape, dir string, note func(string, ...any)) (row, error) {
	im, err := build(ctx, filepath.Join(dir, "image"), s.layers)
	if err != nil {
		return row{}, fmt.Errorf("build the image: %w", err)
	}
	all := im.census()
	r := row{Image: s.name, SizeMiB: float64(all.bytes+all.text) / mib, Files: all.files}
	t := &trial{r, im, o.fermata, filepath.Join(dir, "out")}
	for _, l := range im.layers {
		t.StoredMiB += l.Size
	}
	t.StoredMiB /= mib
	arms := []func(context.Context) error{t.pull, t.unpack}
	if s.refused {
		arms = []func(context.Context) error{t.refusal}
	}
	for turn := range o.n {
		for _, arm := range arms {
			if err := errors.Join(t.clear(), os.Mkdir(t.out, 0o700), t.sync(ctx)); err != nil {
				return row{}, err
			}
			if err := arm(ctx); err != nil {
				return row{}, err
			}
		}
		if slices.Reverse(arms); !s.refused {
			t.Ratio = append(t.Ratio, t.PullS[turn]/t.TarS[turn])
		}
		note("%s: pull %.1f s in %.0f MiB", s.name, t.PullS[turn], t.MemoryMiB[turn])
	}
	return t.row, errors.Join(t.clear(), os.RemoveAll(im.dir))
}

// clear removes what an arm has written. It removes directories side by side, because a disk may make each file wait.
func (t *trial) clear() error {
	layers, _ := filepath.Glob(filepath.Join(t.out, "usr", "lib", "*"))
	var removers sync.WaitGroup
	for some := range slices.Chunk(layers, 1+len(layers)/8) {
		removers.Go(func() {
			for _, dir := range some {
				_ = os.RemoveAll(dir) // the last removal has the error, too
			}
		})
	}
	removers.Wait()
	return os.RemoveAll(t.out)
}

// execute returns the output of a program, and its largest resident size. That is at least this process's own, which
// Linux counts until the child calls execve.
func execute(ctx context.Context, program string, args ...string) (out []byte, peakMiB float64, err error) {
	var complaints bytes.Buffer
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = &complaints
	if out, err = cmd.Output(); err != nil {
		err = fmt.Errorf("%s: %w: %s", cmd, err, &complaints)
	}
	if cmd.ProcessState != nil {
		peakMiB = float64(cmd.ProcessState.SysUsage().(*syscall.Rusage).Maxrss) / 1024
	}
	return out, peakMiB, err
}

func (t *trial) sync(ctx context.Context) error {
	_, _, err := execute(ctx, "sync", "-f", t.out)
	return err
}

func (t *trial) unpack(ctx context.Context) error {
	begun := time.Now()
	for _, l := range t.layers {
		if _, _, err := execute(ctx, "tar", "-xzf", l.path, "-C", t.out); err != nil {
			return err
		}
	}
	t.TarS = append(t.TarS, time.Since(begun).Seconds())
	err := t.sync(ctx)
	t.SyncedS = append(t.SyncedS, time.Since(begun).Seconds())
	return err
}

// convert times a pull. It first lowers this process's own peak of memory; see proc_pid_clear_refs(5).
func (t *trial) convert(ctx context.Context) ([]byte, error) {
	debug.FreeOSMemory()
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil {
		return nil, err
	}
	begun := time.Now()
	out, peak, err := execute(ctx, t.fermata, "container", "pull", t.dir, "--cache", t.out, "-o", "json")
	t.PullS, t.MemoryMiB = append(t.PullS, time.Since(begun).Seconds()), append(t.MemoryMiB, peak)
	return out, err
}

func (t *trial) refusal(ctx context.Context) error {
	if _, err := t.convert(ctx); !strings.Contains(fmt.Sprint(err), "the image has more than") {
		return errors.Join(errors.New("pull has not refused it"), err)
	}
	left, err := result.DirBytes(t.out)
	if err == nil && left > 0 {
		err = fmt.Errorf("pull has left %d bytes behind", left)
	}
	return err
}

func (t *trial) pull(ctx context.Context) error {
	out, err := t.convert(ctx)
	if err != nil {
		return err
	}
	var pulled struct {
		Path      string `json:"path"`
		SizeBytes int64  `json:"size_bytes"`
	}
	if err := json.Unmarshal(out, &pulled); err != nil {
		return fmt.Errorf("read the output of pull: %w", err)
	}
	if t.ResultMiB = float64(pulled.SizeBytes) / mib; len(t.PullS) > 1 {
		return nil // the first result was counted
	}
	got, err := count(pulled.Path)
	if want := t.census(); err == nil && (got.files != want.files || got.bytes != want.bytes) {
		err = fmt.Errorf("the result of pull has %+v, want %+v", got, want)
	}
	return err
}

// count takes the census of an EROFS file system.
func count(path string) (c census, err error) {
	f, err := os.Open(path)
	if err != nil {
		return c, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	root, err := erofs.Open(f)
	if err != nil {
		return c, err
	}
	err = fs.WalkDir(root, ".", func(_ string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			c.files, c.bytes = c.files+1, c.bytes+info.Size()
		}
		return err
	})
	return c, err
}
