package qemu

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"fermata/vmm"
	"fermata/vmm/qemu/hardware"
	"fermata/vmm/qemu/probe"
	"fermata/vmm/qmp"
)

func fingerprinted(t *testing.T) Fingerprint {
	t.Helper()
	c := goodConfig()
	dir := t.TempDir()
	c.Kernel, c.Initrd = filepath.Join(dir, "kernel"), filepath.Join(dir, "initrd")
	for path, text := range map[string]string{c.Kernel: "a kernel", c.Initrd: "an initrd"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	d, err := c.Fingerprint(probe.Info{Version: qmp.Version{Major: 7, Minor: 2, Micro: 22}})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestFingerprint_NoPaths(t *testing.T) {
	d := fingerprinted(t)
	b, err := json.Marshal(d)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(b), "/") {
		t.Errorf("the description contains a path: %s", b)
	}
	var again Fingerprint
	if err := json.Unmarshal(b, &again); err != nil || !reflect.DeepEqual(d, again) {
		t.Errorf("decoded %+v, %v, want %+v", again, err, d)
	}
}

func TestFingerprint_Compatible(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*Fingerprint) // of the host
		want   []string           // in the error; none if empty
	}{
		{"equal", func(*Fingerprint) {}, nil},
		{"other patch level", func(d *Fingerprint) { d.QEMU = "7.2.1" }, nil},
		{"newer qemu", func(d *Fingerprint) { d.QEMU = "10.0.2" }, nil},
		{"older qemu", func(d *Fingerprint) { d.QEMU = "7.1.9" }, []string{"saved by 7.2.22, here the older 7.1.9"}},
		{"no version", func(d *Fingerprint) { d.QEMU = "" }, []string{"want major.minor"}},
		{"machine", func(d *Fingerprint) { d.Machine = "pc-q35-8.0" }, []string{"machine type: saved pc-q35-7.2, here pc-q35-8.0"}},
		{"cpu", func(d *Fingerprint) { d.CPU = "EPYC" }, []string{"cpu model: saved qemu64, here EPYC"}},
		{"accel", func(d *Fingerprint) { d.Accel = KVM }, []string{"accel: saved tcg, here kvm"}},
		{"vcpus", func(d *Fingerprint) { d.VCPUs = 3 }, []string{"vcpus: saved 2, here 3"}},
		{"memory", func(d *Fingerprint) { d.MemoryBytes *= 2 }, []string{"memory: saved 67108864, here 134217728"}},
		{"kernel", func(d *Fingerprint) { d.KernelSHA256 = "" }, []string{"kernel: saved", "here none"}},
		{"cmdline", func(d *Fingerprint) { d.Cmdline += " debug" }, []string{"cmdline"}},
		{"missing features", func(d *Fingerprint) { d.CPUMissing = "00000001:ECX=00000001" }, []string{"missing cpu features: the guest was saved with pni,"}},
		{"features unknown", func(d *Fingerprint) { d.CPUMissing = "" }, nil},
		{"one card less", func(d *Fingerprint) { d.Devices = d.Devices[:4] }, []string{"device 4: saved virtio-net-pci,id=nic-eth1", "here none"}},
		{"several", func(d *Fingerprint) { d.VCPUs, d.Accel = 1, KVM }, []string{"vcpus", "accel"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			saved := fingerprinted(t)
			saved.CPUMissing = hardware.NoneMissing
			host := saved
			c.change(&host)
			err := saved.Compatible(host)
			if len(c.want) == 0 {
				if err != nil {
					t.Error(err)
				}
				return
			}
			if !errors.Is(err, vmm.ErrIncompatible) {
				t.Fatalf("error %v, want ErrIncompatible", err)
			}
			for _, want := range c.want {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("error %v lacks %q", err, want)
				}
			}
		})
	}
}
