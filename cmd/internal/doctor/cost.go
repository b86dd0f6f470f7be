package doctor

import (
	"cmp"

	"fermata/cmd/internal/render"
	"fermata/nodeagent"
	"fermata/vmm/qemu"
	"fermata/vmm/uffd"
)

// These checks find settings that work, but make checkpoints expensive.

// guestMemory is what guests get on a node.
type guestMemory struct {
	kvm, anonymous, transparent bool
	joins                       bool   // lazy memory gets huge pages
	hugePageBytes               uint64 // of memory_dir
}

func (m machine) guestPages() finding {
	dir := Existing(cmp.Or(string(m.Agent.MemoryDir), shmDir))
	accel, _ := qemu.ProbeAccel()
	return guestMemory{
		kvm: accel == qemu.KVM, anonymous: qemu.MemoryKind(m.Agent.GuestMemory).ExpectAnonymous(dir),
		transparent: qemu.AnonymousIsHuge(), hugePageBytes: qemu.HugePageBytes(dir), joins: uffd.ProbeJoin() == nil,
	}.judge()
}

func (g guestMemory) judge() finding {
	const cost = "after each checkpoint, a guest faults for every 4 KiB that it uses, instead of every 2 MiB; "
	switch {
	case g.anonymous && g.transparent && g.joins:
		return ok("transparent huge pages; branches share no memory")
	case g.anonymous && g.transparent:
		return ok("transparent huge pages; restarts are eager before Linux 6.1 or without root, and " +
			"branches share no memory")
	case !g.anonymous && g.hugePageBytes > 2<<20:
		return warn("mount a hugetlbfs with pagesize=2M for memory_dir",
			"pages of %s, which are copied during the pause", render.Bytes(g.hugePageBytes))
	case !g.anonymous && g.hugePageBytes > 0:
		return ok("pages of %s from the reserved pool; branches share no memory", render.Bytes(g.hugePageBytes))
	case !g.kvm:
		return ok("pages of 4 KiB, which cost little without KVM; guest_memory: huge has no effect then")
	case !g.transparent:
		return warn(cost+"write madvise to /sys/kernel/mm/transparent_hugepage/enabled, and set guest_memory: huge",
			"pages of 4 KiB under KVM")
	}
	return warn(cost+"guest_memory: huge avoids that, but branches then share no memory",
		"pages of 4 KiB under KVM")
}

func (m machine) spill() finding {
	const cost = "a guest that overwrites more than capture_mib during a checkpoint waits for the repository"
	if m.Agent.NoSpill {
		return ok("no_spill is set, so %s", cost)
	}
	dir := cmp.Or(string(m.Agent.SpillDir), Existing(cmp.Or(string(m.Agent.StateDir), "/var/tmp")))
	if err := (nodeagent.Config{SpillDir: dir}).SpillObstacle(); err != nil {
		return warn(cost+"; set spill_dir to a local disk", "%v", err)
	}
	return ok("what exceeds capture_mib goes to the disk of %s", dir)
}
