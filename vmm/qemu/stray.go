package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"fermata/vmm"
	"fermata/vmm/process"
)

// EndStrays kills every QEMU process whose RAM file is below memoryDir, and returns their
// number. Such a process is left behind if a launcher dies after it has started QEMU and
// before it has written the record. No launch may be in progress below memoryDir, and all
// guests there must be meant.
func EndStrays(ctx context.Context, memoryDir string) (ended int, err error) {
	dirs, err := os.ReadDir("/proc")
	if err != nil {
		return 0, err
	}
	var errs []error
	for _, dir := range dirs {
		pid, err := strconv.Atoi(dir.Name())
		if err != nil {
			continue
		}
		killed, err := endStray(ctx, pid, filepath.Clean(memoryDir)+"/")
		if err != nil {
			errs = append(errs, fmt.Errorf("end stray QEMU process %d: %w", pid, err))
		}
		if killed {
			ended++
		}
	}
	return ended, errors.Join(errs...)
}

// endStray kills a process if it is a QEMU that has a file open whose path begins with prefix.
func endStray(ctx context.Context, pid int, prefix string) (killed bool, err error) {
	id, err := process.Identify(pid)
	if errors.Is(err, vmm.ErrGone) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if _, isQEMU, err := executable(pid); err != nil || !isQEMU || !hasOpen(pid, prefix) {
		return false, nil // another program, a thread of the kernel, or gone
	}
	// Open succeeds only if the PID has not been reused since Identify. So the process that we kill
	// is the one that we have inspected.
	p, err := id.Open()
	if errors.Is(err, vmm.ErrGone) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	err = p.Kill(ctx)
	return err == nil, errors.Join(err, p.Release())
}

// executable returns the name of the program that a process runs, and whether that is QEMU.
func executable(pid int) (name string, isQEMU bool, err error) {
	path, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return "", false, err
	}
	name = filepath.Base(path)
	return name, strings.HasPrefix(name, "qemu-system-") || strings.HasPrefix(name, "qemu-kvm"), nil
}

// hasOpen reports whether a process has a file open whose path begins with prefix.
func hasOpen(pid int, prefix string) bool {
	links, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	if err != nil {
		return false
	}
	for _, link := range links {
		if target, err := os.Readlink(link); err == nil && strings.HasPrefix(target, prefix) {
			return true
		}
	}
	return false
}
