package nodeagent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/dataplane"
	"fermata/nodeagent/fabric"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/protocol/text"
	"fermata/vmm"
	"fermata/vmm/qemu"
	"fermata/vmm/qemu/probe"
)

// Status returns the node's properties and the state of its guests and uplinks.
func (a *Agent) Status(ctx context.Context) (*api.NodeInfo, error) {
	info := &api.NodeInfo{
		Name: a.cfg.Name, Address: a.cfg.Advertise, FabricAddress: a.cfg.FabricAdvertise,
		MemoryBytes: uint64(a.cfg.MemoryBytes), MemoryFreeBytes: uint64(max(a.host.MemoryFree(), 0)),
		Cpus: uint32(runtime.NumCPU()), QemuVersion: a.keeper.QEMU.Version.String(), Kernel: kernelRelease(),
		Kvm: canKVM(), CpuVendor: a.host.CPUVendor, Version: a.cfg.Version, Incarnation: a.incarnation,
		Bridges: slices.Sorted(maps.Keys(a.cfg.Bridges)), QemuSupport: support(a.keeper.QEMU, a.processors),
		RepositoryProblem: a.storage.Problem(), Features: api.Features(), Isolated: a.wire.Fencer.Isolated(),
		Jobs: a.roster.Attempts(a.cfg.Jobs), JobMemoryBytes: a.cfg.Jobs.MemoryLimits(), Tier: a.tier.Status(),
		JobCpus: a.cfg.Jobs.DeclaredCPUs(), KernelNetwork: a.wire.KernelOffer(),
	}
	if !a.keeper.QEMU.CanXenSave() { // a migration leaves the disks unreadable until the guest runs again
		info.Features = slices.DeleteFunc(info.Features, func(f string) bool { return f == api.FeatureFinal })
	}
	if plane, apart := a.wire.Plane.(*dataplane.Client); apart && plane.RunsOtherBuild() {
		info.Features = slices.DeleteFunc(info.Features, func(f string) bool { return f == api.FeatureSignedFrames })
	}
	info.OldGateways = a.wire.OldGateways()
	info.NumaNodes, info.HugePageBytes = a.numaNodes, a.keeper.HugePageBytes()
	if id := a.cfg.Identity; id != nil {
		info.CertificateNotAfterUnixNs = id.NotAfter().UnixNano()
	}
	// All monitors are asked at once, so that the answer is not late however many of them hang.
	var wg sync.WaitGroup
	for _, c := range a.host.Clusters() {
		stats, err := a.wire.Plane.ClusterStats(c.Name)
		if err != nil && !errors.Is(err, fabric.ErrUnknownCluster) {
			a.log.Warn("cannot read frame counters from the data plane", "cluster", c.Name, "error", err)
		}
		for _, g := range c.Guests() {
			s := a.statusOf(g)
			s.Nics = cardStatus(c.Record(), g, stats.Ports)
			for _, card := range s.Nics {
				card.Refusals = a.wire.Refusals(c.Name, card.Address)
			}
			if err := g.Hooks.Problem(); err != nil {
				s.Reason = strings.TrimPrefix(s.Reason+"; "+text.OneLine(err), "; ")
			}
			if marks := g.Marks(); marks.Reason != "" {
				s.Reason, s.Held = strings.TrimPrefix(s.Reason+"; "+marks.Reason, "; "), marks.Holds || marks.Frozen
			}
			if hung := g.HungRead(); hung != "" {
				s.Reason, s.AwaitsImage = strings.TrimPrefix(s.Reason+"; "+hung, "; "), true
			}
			addEnding(s, c.Ending(g))
			info.Guests = append(info.Guests, s)
			wg.Go(func() { a.askMachine(ctx, c, g, s) })
		}
		info.Guests = append(info.Guests, a.lostGuests(c)...)
		info.Uplinks = append(info.Uplinks, a.wire.UplinkStatus(c, stats.Uplinks)...)
	}
	wg.Wait()
	return info, nil
}

// support returns what specifications can ask of this QEMU: its CPU models and versioned PC
// machines.
func support(info probe.Info, processors []*api.Processor) *api.QEMUSupport {
	if len(info.MachineTypes) == 0 {
		return nil // QEMU could not be probed
	}
	out := &api.QEMUSupport{CpuModels: info.CPUModels, Processors: processors, CpuFlags: strings.Join(info.CPUFlags, " ")}
	for _, m := range info.MachineTypes {
		if strings.HasPrefix(m, "pc-") {
			out.MachineTypes = append(out.MachineTypes, m)
		}
	}
	return out
}

// lostGuests returns the status of a cluster's lost guests.
func (a *Agent) lostGuests(c *guest.Cluster) []*api.GuestStatus {
	var out []*api.GuestStatus
	for _, g := range c.Lost() {
		s := a.statusOf(g)
		addEnding(s, c.Ending(g))
		out = append(out, s)
	}
	return out
}

// statusOf returns what the agent knows about a guest without asking its machine.
func (a *Agent) statusOf(g *guest.Guest) *api.GuestStatus {
	disks := a.lazy.Status(g)
	memory, problem := a.lazy.Memory(g)
	return &api.GuestStatus{
		Cluster: g.Cluster, Name: g.Spec.Name, Node: a.cfg.Name, State: api.GuestState_GUEST_STATE_UNKNOWN,
		MemoryBytes: g.Spec.MemoryBytes, Vcpus: g.Spec.Vcpus, Adopted: g.Adopted(), Epoch: g.Epoch,
		DiskMissingBytes: uint64(disks.MissingBytes), Reason: cmp.Or(problem, disks.Problem), PinnedCpus: pinnedCPUs(g),
		Memory: memory,
	}
}

// addEnding marks a guest as dead if e says how it has ended.
func addEnding(s *api.GuestStatus, e *journal.Ending) {
	if e != nil {
		s.State, s.Reason, s.EndedUnixNs, s.Ending = api.GuestState_GUEST_STATE_DEAD, e.Why, e.UnixNS, e.Kind
	}
}

// askMachine adds what the machine of a complete guest reports. It takes at most
// guest.StatusBudget.
func (a *Agent) askMachine(ctx context.Context, c *guest.Cluster, g *guest.Guest, s *api.GuestStatus) {
	ctx, cancel := context.WithTimeout(ctx, guest.StatusBudget)
	defer cancel()
	s.Pid = int32(g.Machine.PID())
	s.MemoryBytes, s.Vcpus = g.Owner().Size()
	if r := g.Machine.Resets(); r.Count > 0 {
		s.Resets = &api.GuestResets{Count: r.Count, LastUnixNs: r.Last.UnixNano(), LastCause: string(r.LastCause)}
	}
	if s.Memory.GetWaiting() && s.State != api.GuestState_GUEST_STATE_DEAD { // QEMU would say that it runs, or nothing
		if s.State = api.GuestState_GUEST_STATE_PAUSED; s.Memory.Damaged {
			s.Ending = api.GuestEnding_GUEST_ENDING_HUNG
		}
	} else if g.Marks().Frozen && s.State != api.GuestState_GUEST_STATE_DEAD {
		s.State = api.GuestState_GUEST_STATE_PAUSED
	} else if status, explanation, err := a.host.Status(ctx, c, g); err == nil {
		switch status {
		case vmm.StatusRunning:
			s.State = api.GuestState_GUEST_STATE_RUNNING
		case vmm.StatusPaused, vmm.StatusIncoming:
			s.State = api.GuestState_GUEST_STATE_PAUSED
		case vmm.StatusIOError, vmm.StatusFailed:
			s.State, s.Reason = api.GuestState_GUEST_STATE_PAUSED, explanation
			s.AwaitsImage = g.AwaitsImage()
			if status == vmm.StatusFailed && explanation != "" {
				s.Ending = api.GuestEnding_GUEST_ENDING_HUNG
			}
		case vmm.StatusDead:
			if e, err := c.AwaitEnding(ctx, g); err == nil { // without the reason, a power-off would look like a crash
				s.State = api.GuestState_GUEST_STATE_DEAD
				addEnding(s, e)
			}
		}
	}
	for _, n := range g.Spec.Nics {
		if n.Bridge != "" {
			s.Nics = append(s.Nics, wire.TAPStatus(g, n))
		}
	}
}

// cardStatus returns the frame counters of a guest's NICs on the fabric.
func cardStatus(rec journal.Cluster, g *guest.Guest, ports []fabric.PortStatus) []*api.NICStatus {
	var all []*api.NICStatus
	for _, n := range g.NICs {
		card := &api.NICStatus{Name: n.Name, Network: n.Network, Mac: n.Mac, Address: wire.CardAddress(rec, n), Kernel: n.Kernel}
		all = append(all, card)
		for _, st := range ports {
			if st.PortKey != (fabric.PortKey{Guest: g.Spec.Name, NIC: n.Name}) {
				continue
			}
			card.FramesReceived, card.FramesSent, card.FramesDropped, card.FramesHeld = st.Received, st.Sent, st.Dropped.Total(), st.Waiting
			card.FramesRecorded, card.FramesInjected, card.Drops = st.Recorded, st.Injected, st.Dropped.ByReason()
			card.FramesSpoofed, card.FramesReordered = st.Spoofed, st.Reordered
		}
	}
	return all
}

func canKVM() bool {
	accel, _ := qemu.ProbeAccel()
	return accel == qemu.KVM
}

// kernelRelease returns what uname -r prints.
func kernelRelease() string {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return "unknown"
	}
	return unix.ByteSliceToString(u.Release[:])
}
