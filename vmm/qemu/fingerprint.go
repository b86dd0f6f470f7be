package qemu

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qemu/blockdev"
	"fermata/vmm/qemu/probe"
)

// Fingerprint lists all properties of a machine on which its device state depends,
// and none that depend on the host. It is stored in checkpoints as JSON and compared
// before a restart.
type Fingerprint struct {
	QEMU    string `json:"qemu"` // major.minor.micro
	Machine string `json:"machine"`
	CPU     string `json:"cpu"`
	Accel   Accel  `json:"accel"`

	// CPUMissing and CPULacks are the Words and the Names of a cpuid.Gap: the features of the
	// CPU model that the guest lacks, "none" if it lacks none, or empty if that is unknown.
	CPUMissing string `json:"cpu_missing,omitempty"`
	CPULacks   string `json:"cpu_lacks,omitempty"`

	// CPUVendor is set by SavedOn. Compatible ignores it: the coordinator compares it, because an operator may insist.
	CPUVendor string `json:"cpu_vendor,omitempty"`

	VCPUs        int      `json:"vcpus"`
	Topology     Topology `json:"topology,omitzero"`
	MemoryBytes  uint64   `json:"memory_bytes"`
	Devices      []string `json:"devices"` // device arguments in order, with bus addresses, without paths
	KernelSHA256 string   `json:"kernel_sha256,omitempty"`
	InitrdSHA256 string   `json:"initrd_sha256,omitempty"`
	Cmdline      string   `json:"cmdline,omitempty"`

	// GenerationID is that of Config. It is not compared, because a copy of a guest gets another one.
	GenerationID string `json:"generation_id,omitempty"`

	// Disks are the disks of an adopted machine. Their images are recorded for exports, and not compared.
	Disks []blockdev.Disk `json:"disks,omitempty"`
}

// Fingerprint returns the fingerprint of the machine that Launch would create from c with
// the probed binary. It reads the kernel and the initrd.
func (c Config) Fingerprint(info probe.Info) (Fingerprint, error) {
	c = c.withDefaults()
	c.Accel, _ = resolveAccel(c.Accel)
	files, err := c.hashBootFiles()
	if err != nil {
		return Fingerprint{}, err
	}
	return Fingerprint{
		QEMU:         info.Version.String(),
		Machine:      c.Machine,
		CPU:          c.CPU,
		Accel:        c.Accel,
		VCPUs:        c.VCPUs,
		Topology:     c.Topology,
		MemoryBytes:  c.MemoryBytes,
		Devices:      append(c.devices(), c.flashEntries()...),
		GenerationID: c.GenerationID,
		KernelSHA256: files.kernel,
		InitrdSHA256: files.initrd,
		Cmdline:      c.Cmdline,
	}, nil
}

// bootDigests are the digests of a kernel and an initrd.
type bootDigests struct{ kernel, initrd string }

// WithFilesOf returns c for a Kernel and an Initrd that are verified copies of those of a saved machine. Launch then
// does not hash them, which would take a third as long as QEMU's start.
func (c Config) WithFilesOf(saved Fingerprint) Config {
	if (c.Kernel == "") == (saved.KernelSHA256 == "") && (c.Initrd == "") == (saved.InitrdSHA256 == "") {
		c.digests = &bootDigests{saved.KernelSHA256, saved.InitrdSHA256}
	}
	return c
}

func (c Config) hashBootFiles() (d bootDigests, err error) {
	if c.digests != nil {
		return *c.digests, nil
	}
	if d.kernel, err = fileDigest(c.Kernel); err != nil {
		return d, fmt.Errorf("hash kernel: %w", err)
	}
	if d.initrd, err = fileDigest(c.Initrd); err != nil {
		return d, fmt.Errorf("hash initrd: %w", err)
	}
	return d, nil
}

// Compatible returns nil if a guest saved on d can be restarted on host. Otherwise
// the error wraps vmm.ErrIncompatible and names every difference.
//
// All properties must be equal, with two exceptions. The host may have more CPU features;
// they are compared only if both sides know them. The QEMU on host may be newer: versioned machine types
// guarantee that it can load the state of an older one, but not the reverse.
func (d Fingerprint) Compatible(host Fingerprint) error {
	var p problems
	p.add(versionFits(d.QEMU, host.QEMU), "qemu")
	same(&p, "machine type", d.Machine, host.Machine)
	same(&p, "cpu model", d.CPU, host.CPU)
	same(&p, "accel", d.Accel, host.Accel)
	if lost := host.gap().Beyond(d.gap()); len(lost) > 0 && d.CPU == host.CPU && d.Accel == host.Accel {
		p.unless(false, "missing cpu features: the guest was saved with %s, which it would not get here", strings.Join(lost, ", "))
	}
	same(&p, "vcpus", d.VCPUs, host.VCPUs)
	same(&p, "topology", d.Topology, host.Topology)
	same(&p, "memory", d.MemoryBytes, host.MemoryBytes)
	same(&p, "kernel", d.KernelSHA256, host.KernelSHA256)
	same(&p, "initrd", d.InitrdSHA256, host.InitrdSHA256)
	same(&p, "cmdline", d.Cmdline, host.Cmdline)
	for i := range max(len(d.Devices), len(host.Devices)) {
		same(&p, fmt.Sprintf("device %d", i), at(d.Devices, i), at(host.Devices, i))
	}
	p.add(blockdev.Compatible(d.Disks, host.Disks), "disks")
	if err := p.join(); err != nil {
		return fmt.Errorf("%w: %w", vmm.ErrIncompatible, err)
	}
	return nil
}

// HasPanicDevice reports whether the machine has the device of Config.PanicDevice. Machines
// created by earlier versions of Fermata lack it.
func (d Fingerprint) HasPanicDevice() bool { return slices.Contains(d.Devices, panicDevice) }

func same[T comparable](p *problems, what string, saved, host T) {
	p.unless(saved == host, "%s: saved %v, here %v", what, orNone(saved), orNone(host))
}

// orNone replaces an empty string by "none".
func orNone(v any) any {
	if v == "" {
		return "none"
	}
	return v
}

func at(list []string, i int) string {
	if i < len(list) {
		return list[i]
	}
	return ""
}

func versionFits(saved, host string) error {
	s, err := parseVersion(saved)
	if err != nil {
		return err
	}
	h, err := parseVersion(host)
	if err != nil {
		return err
	}
	if slices.Compare(h[:], s[:]) < 0 {
		return fmt.Errorf("saved by %s, here the older %s; use QEMU %d.%d or newer", saved, host, s[0], s[1])
	}
	return nil
}

// parseVersion returns the major and the minor version.
func parseVersion(v string) (n [2]int, err error) {
	if _, err := fmt.Sscanf(v, "%d.%d", &n[0], &n[1]); err != nil {
		return n, fmt.Errorf("version %q: want major.minor", v)
	}
	return n, nil
}

// fileDigest returns the SHA-256 of a file in hex, or "" for no file.
func fileDigest(path string) (digest string, err error) {
	if path == "" {
		return "", nil
	}
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return "", err
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}
