package result

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// Machine describes the machine of a measurement, without anything that identifies it.
type Machine struct {
	CPUs        int     `json:"cpus"`
	MemoryBytes uint64  `json:"memory_bytes"`
	Kernel      string  `json:"kernel"` // the version number, without the builder's suffix
	QEMU        string  `json:"qemu"`
	LoadAverage float64 `json:"load_average"` // in the minute before the experiment began
	// StealPercent is the share of the run in which a hypervisor withheld the worst processor (see Steal).
	StealPercent float64 `json:"steal_percent,omitempty"`

	Processor string `json:"processor,omitempty"` // name and family/model; empty if it was not recorded
	KVM       bool   `json:"kvm,omitempty"`       // the machine has /dev/kvm
}

// QEMU is the program that runs the guests of experiments.
const QEMU = "qemu-system-x86_64"

// loadUnit is a load of 1 in the kernel's fixed-point load averages (sysinfo(2),
// SI_LOAD_SHIFT).
const loadUnit = 1 << 16

// Here returns the description of this machine.
func Here(ctx context.Context) (Machine, error) {
	var uts unix.Utsname
	if err := unix.Uname(&uts); err != nil {
		return Machine{}, fmt.Errorf("read the kernel version: %w", err)
	}
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return Machine{}, fmt.Errorf("read memory size and load: %w", err)
	}
	version, err := QEMUVersion(ctx, QEMU)
	if err != nil {
		return Machine{}, err
	}
	processor, err := readProcessor()
	if err != nil {
		return Machine{}, err
	}
	return Machine{
		Processor: processor, KVM: hasKVM(),
		CPUs: runtime.NumCPU(), MemoryBytes: info.Totalram * uint64(info.Unit),
		Kernel: kernelNumbers(unix.ByteSliceToString(uts.Release[:])), QEMU: version,
		LoadAverage: round(float64(info.Loads[0]) / loadUnit),
	}, nil
}

// QEMUVersion returns the version of a QEMU binary, given by its name or path.
func QEMUVersion(ctx context.Context, program string) (string, error) {
	out, err := exec.CommandContext(ctx, program, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("run %s --version: %w", program, err)
	}
	return qemuVersion(string(out))
}

// String describes the machine on one line.
func (m Machine) String() string {
	text := fmt.Sprintf("%d CPUs, %.0f GiB, Linux %s, QEMU %s, load average %s at the start",
		m.CPUs, float64(m.MemoryBytes)/(1<<30), m.Kernel, m.QEMU, number(m.LoadAverage))
	if m.Processor != "" {
		text = m.Processor + ", " + text
	}
	if m.StealPercent > 0 {
		text += fmt.Sprintf(", steal time %.1f %%", m.StealPercent)
	}
	return text
}

// kernelNumbers returns the version number at the beginning of a kernel release.
func kernelNumbers(release string) string {
	end := strings.IndexFunc(release, func(r rune) bool { return r != '.' && (r < '0' || r > '9') })
	if end < 0 {
		return release
	}
	return strings.TrimRight(release[:end], ".")
}

// qemuVersion returns the number in text such as "QEMU emulator version 7.2.22 (Debian …)".
func qemuVersion(text string) (string, error) {
	_, rest, ok := strings.Cut(text, "version ")
	if fields := strings.Fields(rest); ok && len(fields) > 0 {
		return fields[0], nil
	}
	return "", errors.New("the output of QEMU's --version contains no version")
}
