package doctor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/cmd/internal/render"
	"fermata/internal/softlimit"
	"fermata/vmm/uffd"
)

// Rights says what an ordinary user can do on this machine.
type Rights struct {
	RunsLab  bool `json:"runs_lab"`
	RunsJobs bool `json:"runs_jobs"` // they also need containers
	KVM      bool `json:"kvm"`
	Live     bool `json:"live_capture"`
	// Requests are commands for root's shell that give the user what is missing.
	Requests []string `json:"for_administrator"`
}

// RightsOf sums up the checks of an ordinary user.
func RightsOf(r Report) *Rights {
	passes := func(name string) bool {
		return !slices.ContainsFunc(r.Checks, func(c Check) bool { return c.Name == name && c.Status != OK })
	}
	rights := &Rights{
		RunsLab: r.OK, RunsJobs: r.OK && passes("containers"), KVM: passes("kvm"), Requests: []string{},
		Live: passes("userfaultfd") && passes("ptrace") && passes(checkLiveMemory),
	}
	for _, c := range r.Checks {
		if c.request != "" {
			rights.Requests = append(rights.Requests, c.request)
		}
	}
	return rights
}

func (r Rights) write(w io.Writer) error {
	var lines []string
	if r.RunsLab {
		lines = []string{"", "You can run jobs and a lab here without root.",
			"Guests need --accel tcg, and are many times slower than under KVM.",
			"Guests stay paused while checkpoints copy their memory."}
		if !r.RunsJobs {
			lines[1] = "You can run a lab here without root, but no containers, and so no jobs."
		}
		if r.KVM {
			lines[2] = "Guests run under KVM."
		}
		if r.Live {
			lines[3] = "Guests keep running while checkpoints store their memory."
		}
	}
	if len(r.Requests) > 0 {
		lines = append(append(lines, "", "Ask the administrator to run this on each node:"), r.Requests...)
	}
	for _, line := range lines {
		if _, err := fmt.Fprintln(w, line); err != nil {
			return err
		}
	}
	return nil
}

// ofUser turns root's checks into those of an ordinary user, who has no agent.yaml and cannot change the machine.
func (m machine) ofUser(all []check) []check {
	own := map[string]func(context.Context) finding{
		"privileges": quick(func() finding { return ok("user %d, who needs none for jobs and a lab", os.Geteuid()) }),
		"kvm":        m.userKVM, "userfaultfd": quick(m.userUserfaultfd), "ptrace": quick(m.userPtrace),
	}
	all = slices.DeleteFunc(all, func(c check) bool {
		return slices.Contains([]string{"huge-pages", "guest-memory", "spill", "swap", "network-namespaces"}, c.name)
	})
	for i, c := range all {
		if own[c.name] != nil {
			all[i].run = own[c.name]
		}
	}
	return append(all, check{"limits", false, quick(limits)}, check{"temporary-dir", true, quick(m.temporaryDir)})
}

const seeBelow = "send the administrator the line below"

// udevRule returns a command that opens a device to all users, at once and after each boot. Rules apply in the order of
// their files' names, and the last MODE counts (udev(7)).
func udevRule(device string) string {
	return fmt.Sprintf(`echo 'KERNEL=="%[1]s", MODE="0666"' >/etc/udev/rules.d/99-%[1]s.rules && `+
		`udevadm control --reload && udevadm trigger --name-match=%[1]s`, device)
}

// sysctl returns a command that changes a setting of the kernel, at once and after each boot (sysctl.d(5)).
func sysctl(name, value string) string {
	return fmt.Sprintf("echo %[1]s=%[2]s >/etc/sysctl.d/99-%[1]s.conf && sysctl %[1]s=%[2]s", name, value)
}

func (f finding) asking(request string) finding {
	f.request = request
	return f
}

func (m machine) userKVM(ctx context.Context) finding {
	const (
		device      = "/dev/kvm"
		noExtension = "on a login node, run this in a job instead; otherwise ask for virtualisation to be enabled in the " +
			"firmware, or for nested virtualisation if this machine is a virtual one"
	)
	dev, err := os.OpenFile(filepath.Join(m.Root, device), os.O_RDWR, 0)
	if err == nil {
		_ = dev.Close() // nothing was written
		return m.kvm(ctx)
	}
	switch module := m.kvmModule(); {
	case errors.Is(err, unix.EACCES) && module == "":
		return warn(noExtension+"; also "+seeBelow, "you may not open %s, and the processor has neither vmx nor svm", device).
			asking(udevRule("kvm"))
	case errors.Is(err, unix.EACCES):
		return warn(seeBelow+", or ask to join the group of "+device, "you may not open %s", device).asking(udevRule("kvm"))
	case errors.Is(err, unix.EPERM):
		return warn("ask for "+device+" to be allowed in this container or job", "a control group forbids %s", device)
	case module == "":
		return warn(noExtension, "the processor has neither vmx nor svm")
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		return warn(seeBelow+"; a container must be given the device", "KVM is not loaded").asking(fmt.Sprintf(
			"echo %[1]s >/etc/modules-load.d/kvm.conf && modprobe %[1]s && %s", module, udevRule("kvm")))
	}
	return warn(kvmRemedy, "%v", err)
}

// kvmModule returns the kernel's module for this processor, or "" if that cannot run guests.
func (m machine) kvmModule() string {
	info, _ := m.read("/proc/cpuinfo") // then it has no flags
	_, flags, _ := strings.Cut(info, "\nflags")
	flags, _, _ = strings.Cut(flags, "\n")
	for flag := range strings.FieldsSeq(flags) {
		if module := map[string]string{"vmx": "kvm_intel", "svm": "kvm_amd"}[flag]; module != "" {
			return module
		}
	}
	return ""
}

const forShortPauses = " # optional: short pauses"

func (m machine) userUserfaultfd() finding {
	if !errors.Is(uffd.ProbeAnonymous(), uffd.ErrNotPermitted) {
		return m.userfaultfd()
	}
	return m.forbiddenUserfaultfd()
}

func (m machine) forbiddenUserfaultfd() finding {
	f := warn("for short pauses, "+seeBelow, "not permitted, so guests stay paused while their memory is copied")
	if info, err := os.Stat(filepath.Join(m.Root, uffd.Device)); err == nil && info.Mode()&0o006 != 0o006 {
		return f.asking(udevRule("userfaultfd") + forShortPauses)
	}
	if value, _ := m.read("/proc/sys/vm/unprivileged_userfaultfd"); value == "0" {
		return f.asking(sysctl("vm.unprivileged_userfaultfd", "1") + forShortPauses)
	}
	f.remedy = "ask for userfaultfd to be allowed by the seccomp profile of this container, or by SELinux"
	return f
}

func (m machine) userPtrace() finding {
	switch scope, _ := m.read("/proc/sys/kernel/yama/ptrace_scope"); scope {
	case "1":
		return ok("yama scope 1, which lets an agent trace its own guests")
	case "2":
		return warn("for short pauses, "+seeBelow, "yama scope 2, "+untraced).
			asking(sysctl("kernel.yama.ptrace_scope", "1") + forShortPauses)
	}
	return m.ptrace()
}

func limits() finding {
	if hard := softlimit.Hard(); len(hard) > 0 {
		return warn("these limits also bind each guest as a whole; run this in a job, which may have others",
			"%s", strings.Join(hard, ", "))
	}
	return ok("none that guests would reach")
}

// temporaryDir checks the place for what guests write to their disks.
func (m machine) temporaryDir() finding {
	const remedy = "set TMPDIR to a directory on a local disk"
	dir := string(m.Agent.StateDir)
	var st unix.Statfs_t
	if err := errors.Join(unix.Access(dir, unix.W_OK|unix.X_OK), unix.Statfs(dir, &st)); err != nil {
		return fail(remedy, "you cannot write to %s", dir)
	}
	free := st.Bavail * uint64(st.Bsize)
	text := fmt.Sprintf("%s free on %s", render.Bytes(free), dir)
	switch {
	case st.Type == unix.TMPFS_MAGIC || st.Type == unix.RAMFS_MAGIC:
		return warn(remedy, "%s; it is in memory, so the files of a job count against its memory", text)
	case free < 1<<30:
		return warn(remedy+" with more room", "%s, which must hold the files that jobs write", text)
	}
	return ok("%s", text)
}
