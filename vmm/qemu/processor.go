package qemu

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"fermata/vmm"
	"fermata/vmm/qemu/cpuid"
	"fermata/vmm/qemu/probe"
)

// Like returns c for a machine into which a guest is restored. The machine follows the saved one wherever c leaves a
// choice: in its accelerator, in the features of its CPU model, and in its panic device. It also has the firmware
// and the standard devices of the saved one.
func (c Config) Like(saved Fingerprint) Config {
	if c.Accel == Auto || c.Accel == "" {
		c.Accel = saved.Accel
	}
	c.SavedGap, c.PanicDevice = saved.gap(), saved.HasPanicDevice()
	return c.withDevicesOf(saved)
}

// SavedOn returns d for a checkpoint that is taken on a host with processors of this vendor. Only a guest under KVM
// depends on it. QEMU shows it the host's vendor for every CPU model (host_cpu_instance_init in
// target/i386/host-cpu.c), and the property vendor changes the name, but not how instructions such as SYSENTER behave.
func (d Fingerprint) SavedOn(vendor string) Fingerprint {
	if d.Accel == KVM {
		d.CPUVendor = vendor
	}
	return d
}

func (d Fingerprint) gap() cpuid.Gap { return cpuid.Gap{Words: d.CPUMissing, Names: d.CPULacks} }

func (d *Fingerprint) setGap(g cpuid.Gap) { d.CPUMissing, d.CPULacks = g.Words, g.Names }

// cpuFlags returns the parts of c.CPU behind the model.
func (c Config) cpuFlags() []string { return strings.Split(c.CPU, ",")[1:] }

// cpuArgument returns the value of -cpu.
func (c Config) cpuArgument() string { return strings.Join(append([]string{c.CPU}, c.Hidden...), ",-") }

// tryCPU returns the features that the CPU model of c lacks on this host.
func (c Config) tryCPU(ctx context.Context, info probe.Info) (cpuid.Gap, error) {
	trial, err := info.Try(ctx, probe.Machine{Accel: string(c.Accel), Type: c.Machine, CPU: c.CPU})
	if err != nil && ctx.Err() == nil {
		err = fmt.Errorf("%w: %w", vmm.ErrUnsupported, err)
	}
	return trial.Gap, err
}

// hideFeatures sets c.Hidden, so that a restored guest does not find features that it has not had before.
func (c *Config) hideFeatures(ctx context.Context, info probe.Info) error {
	if c.Hidden = nil; len(c.SavedGap.Features()) == 0 {
		return nil
	}
	here, err := c.tryCPU(ctx, info)
	c.Hidden = slices.DeleteFunc(c.SavedGap.Beyond(here), func(f string) bool { return !cpuid.IsName(f) })
	return err
}

// visibleGap returns what the guest lacks if QEMU reports gap. QEMU does not count hidden features as missing.
func (c Config) visibleGap(gap cpuid.Gap) cpuid.Gap {
	if len(c.Hidden) > 0 && len(gap.Beyond(c.SavedGap)) == 0 {
		return c.SavedGap
	}
	return gap
}

// previewCPU returns what the guest would lack, if that matters: for a restored guest, and for a model with flags. A
// guest that boots must get every feature that a flag asks for.
func (c Config) previewCPU(ctx context.Context, info probe.Info) (cpuid.Gap, error) {
	if !c.SavedGap.Known() && len(c.cpuFlags()) == 0 {
		return cpuid.Gap{}, nil
	}
	gap, err := c.tryCPU(ctx, info)
	if err != nil || c.SavedGap.Known() {
		return gap, err
	}
	denied := slices.DeleteFunc(gap.Features(), func(f string) bool { return !slices.Contains(c.cpuFlags(), "+"+f) })
	if len(denied) > 0 {
		return gap, fmt.Errorf("%w: under %s, this host lacks the cpu features %s",
			vmm.ErrUnsupported, c.Accel, strings.Join(denied, ", "))
	}
	return gap, nil
}

// checkPhysBits refuses wider physical addresses than the host has. QEMU only warns, and the guest fails when it uses
// such an address.
func (c Config) checkPhysBits() error {
	for _, flag := range c.cpuFlags() {
		digits, ok := strings.CutPrefix(flag, "phys-bits=")
		bits, err := strconv.Atoi(digits)
		if !ok || err != nil || c.Accel != KVM {
			continue
		}
		if most := probe.PhysBits(); most != 0 && bits > most {
			return fmt.Errorf("%w: the guest needs physical addresses of %d bits, but this host's have %d",
				vmm.ErrUnsupported, bits, most)
		}
	}
	return nil
}
