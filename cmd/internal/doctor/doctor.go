// Package doctor checks whether this machine can run Fermata, and suggests how to fix
// each problem.
//
// It leaves nothing behind. It tries what a node does instead of trusting version numbers:
// single system calls, and the whole life of a guest in a private installation (trial.go).
package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/config"
	"fermata/cmd/internal/render"
)

// Status is the outcome of a check.
type Status string

// The outcomes.
const (
	OK   Status = "ok"
	Warn Status = "warn" // works, but with the limitation that Found describes
	Fail Status = "fail" // does not work
)

// Check is the outcome of one check.
type Check struct {
	Name     string `json:"name"`
	Status   Status `json:"status"`
	Required bool   `json:"required"` // no node agent can run here if the check fails
	Found    string `json:"found"`
	Remedy   string `json:"remedy"` // how to fix the problem, or set up what is missing; may be empty

	request string // see Rights.Requests; may be empty
}

// Report is the output of "doctor".
type Report struct {
	Host   string  `json:"host"`
	OK     bool    `json:"ok"` // no required check has failed
	Checks []Check `json:"checks"`
	User   *Rights `json:"user,omitempty"` // nil for root
}

// NewReport returns the report of these checks on this machine.
func NewReport(checks []Check) Report {
	r := Report{Checks: checks}
	r.Host, _ = os.Hostname() // only informative, so an error does not matter
	r.OK = len(r.Failed()) == 0
	return r
}

// Failed lists the required checks that failed.
func (r Report) Failed() []string {
	var names []string
	for _, c := range r.Checks {
		if c.Required && c.Status == Fail {
			names = append(names, c.Name)
		}
	}
	return names
}

// WriteTable writes one line for each check, and the remedies below the table.
func (r Report) WriteTable(w io.Writer) error {
	rows := render.NewRows("CHECK", "STATUS", "FOUND")
	for _, c := range r.Checks {
		status := string(c.Status)
		if c.Status == Fail && c.Required {
			status += "!"
		}
		rows.Add(c.Name, status, c.Found)
	}
	if err := rows.Write(w); err != nil {
		return err
	}
	separate := "\n"
	for _, c := range r.Checks {
		if c.Remedy == "" {
			continue
		}
		if _, err := fmt.Fprintf(w, "%s%s: %s\n", separate, c.Name, render.Clean(c.Remedy)); err != nil {
			return err
		}
		separate = ""
	}
	if r.User != nil {
		return r.User.write(w)
	}
	return nil
}

// Config says what to check.
type Config struct {
	// Root is a directory that replaces / when files below /proc, /sys and /dev are
	// read. Tests set it.
	Root string
	// QEMU is the QEMU binary. Empty selects that of Agent, or else the default.
	QEMU string
	// BootKernel is a kernel that the KVM check boots. If it is empty, the check only
	// looks for a usable /dev/kvm.
	BootKernel string
	// Certificates lists the certificate files whose expiry is checked.
	Certificates []string

	// Agent is the configuration of this node's agent, or the zero value.
	Agent config.Agent
	// User selects the checks for an ordinary user. Agent must then have the directories of that user's agents.
	User bool
	// Program is the fermata binary that runs the daemons of the trial. If it is empty, no guest is tried.
	Program string
}

// Run runs all checks. It returns an error only if ctx ends.
func Run(ctx context.Context, cfg Config) (Report, error) {
	cfg.QEMU = cmp.Or(cfg.QEMU, string(cfg.Agent.QEMU))
	m := machine{Config: cfg}
	var checks []Check
	all := m.checks()
	if cfg.User {
		all = m.ofUser(all)
	}
	for _, check := range all {
		if err := ctx.Err(); err != nil {
			return Report{}, fmt.Errorf("check %s: %w", check.name, context.Cause(ctx))
		}
		checks = append(checks, check.run(ctx).check(check.name, check.required))
	}
	if cfg.Program != "" && NewReport(checks).OK {
		checks = append(checks, m.try(ctx)...)
	}
	if err := ctx.Err(); err != nil {
		return Report{}, fmt.Errorf("try a guest: %w", context.Cause(ctx))
	}
	return NewReport(checks), nil
}

// machine is the machine to check; its methods are the checks.
type machine struct {
	Config
}

// check is one check with its name.
type check struct {
	name     string
	required bool
	run      func(context.Context) finding
}

// finding is the result of one check.
type finding struct {
	status Status
	text   string
	remedy string

	request string // see Rights.Requests
}

func (f finding) check(name string, required bool) Check {
	return Check{Name: name, Required: required, Status: f.status, Found: f.text, Remedy: f.remedy, request: f.request}
}

func ok(format string, args ...any) finding {
	return finding{status: OK, text: fmt.Sprintf(format, args...)}
}

func warn(remedy, format string, args ...any) finding {
	return finding{status: Warn, text: fmt.Sprintf(format, args...), remedy: remedy}
}

func fail(remedy, format string, args ...any) finding {
	return finding{status: Fail, text: fmt.Sprintf(format, args...), remedy: remedy}
}

func quick(f func() finding) func(context.Context) finding {
	return func(context.Context) finding { return f() }
}

func (m machine) checks() []check {
	return []check{
		{"kernel", false, quick(m.kernel)},
		{"privileges", true, quick(func() finding { return ok("root") })},
		{"qemu", true, m.qemu},
		{"kvm", false, m.kvm},
		{"userfaultfd", false, quick(m.userfaultfd)},
		{"ptrace", true, quick(m.ptrace)},
		{"pidfd-getfd", false, quick(pidfdGetfd)},
		{"shared-memory", true, quick(m.sharedMemory)},
		{"huge-pages", false, quick(m.hugePages)},
		{"guest-memory", false, quick(m.guestPages)},
		{"spill", false, quick(m.spill)},
		{"free-memory", false, quick(m.freeMemory)},
		{"swap", false, quick(m.swap)},
		{"unix-sockets", false, quick(m.unixSockets)},
		{"network-namespaces", false, quick(networkNamespaces)},
		{"clock-source", false, quick(m.clockSource)},
		{"certificates", false, quick(m.certificates)},
	}
}

// read returns the content of a small file below /proc or /sys, without surrounding space.
func (m machine) read(path string) (string, error) {
	data, err := os.ReadFile(filepath.Join(m.Root, path))
	return strings.TrimSpace(string(data)), err
}

// Existing returns path or, if that is missing, the nearest directory above it that exists.
func Existing(path string) string {
	for {
		_, err := os.Stat(path)
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENOTDIR) || path == filepath.Dir(path) {
			return path
		}
		path = filepath.Dir(path)
	}
}
