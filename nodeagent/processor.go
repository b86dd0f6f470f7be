package nodeagent

import (
	"context"
	"os"

	"fermata/nodeagent/guest"
	"fermata/nodeagent/pinning"
	"fermata/protocol/api"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/probe"
)

// probeProcessors returns what guests can have on this node under each accelerator that works.
func (a *Agent) probeProcessors(ctx context.Context, info probe.Info) (all []*api.Processor) {
	if len(info.TCG.Features) > 0 {
		all = append(all, processorOf(qemu.TCG, info.TCG))
	}
	if info.Binary == "" || qemu.CanOpenKVM() != nil {
		return all
	}
	p, err := info.KVM(ctx)
	if err != nil {
		a.log.Warn("QEMU cannot use KVM", "error", err)
		return all
	}
	if canKVM() { // a KVM that is nested by software may abort on a real machine with all features
		if p, err = info.Confirm(ctx, p); err != nil {
			a.log.Warn("cannot confirm the processor's features; guests with cpu: host may not start", "error", err)
		}
	}
	return append(all, processorOf(qemu.KVM, p))
}

// countNUMANodes returns the number of NUMA nodes on which guests can run, or 0 if it is unknown.
func (a *Agent) countNUMANodes() uint32 {
	host, err := pinning.Read(os.DirFS("/"), os.Getpid(), 0)
	if err != nil {
		a.log.Warn("guests cannot be pinned on this node", "error", err)
	}
	return uint32(len(host))
}

func pinnedCPUs(g *guest.Guest) (cpus []uint32) {
	for _, cpu := range g.Pinning.CPUs {
		cpus = append(cpus, uint32(cpu))
	}
	return cpus
}

func processorOf(accel qemu.Accel, p probe.Processor) *api.Processor {
	out := &api.Processor{Accel: string(accel), Features: p.Features, PhysBits: uint32(p.PhysBits), TscHz: p.TSCHz}
	for _, m := range p.Models {
		out.AddModel(m.Name, m.Has, m.Lacks)
	}
	return out
}
