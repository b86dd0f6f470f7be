// Package deb downloads and unpacks Debian packages without installing them. It uses apt
// to find and verify the archives, and dpkg to unpack them.
package deb

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// Archive is the archive of one package.
type Archive struct {
	File   string // name of the file, without a directory
	SHA256 string // hex
}

// Source says where packages come from.
type Source struct {
	// Options are additional options for apt-get, such as "-o", "Dir::Etc::SourceList=FILE".
	// Without any, the package sources of this machine are used.
	Options []string
}

// Resolve returns the current archives of the packages, in the order in which apt lists
// them.
func (s Source) Resolve(ctx context.Context, packages ...string) ([]Archive, error) {
	uris, err := s.AptGet(ctx, "", append([]string{"--print-uris", "download"}, packages...)...)
	if err != nil {
		return nil, err
	}
	archives, err := parseURIs(uris)
	if err != nil {
		return nil, err
	}
	if len(archives) != len(packages) {
		return nil, fmt.Errorf("apt offers %d of %d packages: run apt-get update", len(archives), len(packages))
	}
	return archives, nil
}

// WithDependencies returns the names of the packages and of all that they depend on, as apt would
// install them on an empty system.
func (s Source) WithDependencies(ctx context.Context, packages ...string) (all []string, err error) {
	plan, err := s.AptGet(ctx, "", append([]string{
		"install", "--simulate", "--no-install-recommends", "-o", "Dir::State::status=/dev/null", "-o", "Dir::Cache::pkgcache=",
	}, packages...)...)
	for line := range strings.Lines(plan) {
		if words := strings.Fields(line); len(words) > 1 && words[0] == "Inst" {
			all = append(all, words[1])
		}
	}
	return all, err
}

// AptGet runs apt-get in dir and returns its standard output.
func (s Source) AptGet(ctx context.Context, dir string, args ...string) (string, error) {
	// Without this option, apt would change to a user that cannot write to dir.
	return Output(ctx, dir, "apt-get", slices.Concat(args, []string{"-o", "APT::Sandbox::User=root"}, s.Options)...)
}

// parseURIs parses the lines `'URI' FILE SIZE SHA256:HEX` of apt-get --print-uris.
func parseURIs(text string) ([]Archive, error) {
	var archives []Archive
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) != 4 || !strings.HasPrefix(fields[0], "'") {
			continue
		}
		sum, ok := strings.CutPrefix(fields[3], "SHA256:")
		if !ok || filepath.Base(fields[1]) != fields[1] {
			return nil, fmt.Errorf("unexpected output of apt-get --print-uris: %q", line)
		}
		archives = append(archives, Archive{File: fields[1], SHA256: sum})
	}
	return archives, nil
}

// Name returns the package's name without version and architecture.
func (a Archive) Name() string {
	name, _, _ := strings.Cut(a.File, "_")
	return name
}

// Download downloads the archives that are missing in dir, and checks all of them.
func (s Source) Download(ctx context.Context, dir string, archives []Archive) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	missing := slices.DeleteFunc(slices.Clone(archives), func(a Archive) bool { return a.check(dir) == nil })
	if len(missing) == 0 {
		return nil
	}
	args := []string{"-qq", "download"}
	for _, a := range missing {
		args = append(args, a.Name())
	}
	if _, err := s.AptGet(ctx, dir, args...); err != nil {
		return fmt.Errorf("%w (if the package lists are stale, run apt-get update)", err)
	}
	for _, a := range missing {
		if err := a.check(dir); err != nil {
			return err
		}
	}
	return nil
}

// Unpack downloads archives that are missing in the directory cache, and unpacks all of them
// to a new directory in it, which it returns.
func (s Source) Unpack(ctx context.Context, cache string, archives []Archive) (string, error) {
	dir := filepath.Join(cache, "debs")
	if err := s.Download(ctx, dir, archives); err != nil {
		return "", err
	}
	root := filepath.Join(cache, "root")
	if err := os.RemoveAll(root); err != nil {
		return "", err
	}
	for _, a := range archives {
		if _, err := Output(ctx, dir, "dpkg", "-x", a.File, root); err != nil {
			return "", err
		}
	}
	return root, nil
}

// CloudKernel returns the name of the package with the newest cloud kernel. It contains the kernel's version.
func CloudKernel(ctx context.Context) (string, error) {
	const meta = "linux-image-cloud-amd64"
	depends, err := Output(ctx, "", "apt-cache", "depends", "--important", meta)
	if err != nil {
		return "", fmt.Errorf("kernel package: %w", err)
	}
	for line := range strings.Lines(depends) {
		name, ok := strings.CutPrefix(strings.TrimSpace(line), "Depends: ")
		if ok && strings.HasPrefix(name, "linux-image-") {
			return name, nil // apt lists the newest version first
		}
	}
	return "", fmt.Errorf("apt knows no %s: run .ci/install or apt-get update", meta)
}

// check returns an error unless the archive exists in dir with the digest that apt expects.
func (a Archive) check(dir string) error {
	f, err := os.Open(filepath.Join(dir, a.File))
	if err != nil {
		return err
	}
	defer f.Close()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return fmt.Errorf("read %s: %w", a.File, err)
	}
	if got := hex.EncodeToString(h.Sum(nil)); got != a.SHA256 {
		return fmt.Errorf("%s has the SHA-256 %s, but apt expects %s", a.File, got, a.SHA256)
	}
	return nil
}

// Output runs a command in dir and returns its standard output. An error contains the last line
// of its standard error.
func Output(ctx context.Context, dir, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", name, firstWords(args), errors.Join(err, lastLine(&stderr)))
	}
	return string(out), nil
}

func firstWords(args []string) string {
	return strings.Join(args[:min(3, len(args))], " ")
}

// lastLine returns the last line that is not empty as an error, or nil if there is none.
func lastLine(r io.Reader) error {
	last := ""
	for lines := bufio.NewScanner(r); lines.Scan(); {
		if text := strings.TrimSpace(lines.Text()); text != "" {
			last = text
		}
	}
	if last == "" {
		return nil
	}
	return errors.New(last)
}
