package visit

// OddMachine saves and restores guests with devices and a topology that the original lacks.
func OddMachine(a *Walk) error {
	b := a.NewVisitor(Prefix)
	for _, key := range []string{"display: true", "guest_tool: true", "watchdog_device: true", "rng: false"} {
		b.GuestKeys += a.Pick("", ", "+key)
	}
	pinned := a.OneIn(2) && len(a.Guests) <= len(a.Rig.Nodes)
	if pinned { // each node believes that it has all processors, but may have only one
		b.Shape.CPUs, b.GuestKeys = 1, b.GuestKeys+", pin: true"
	} else {
		b.Shape.CPUs, b.GuestKeys = 2, b.GuestKeys+", numa_nodes: 2"
	}
	return a.Visit(b, func(v *Walk) error {
		back := func() error { return v.Restore("rollback", "", v.Pick("", v.Loading())) }
		return InTurn(v.Checkpoint, v.Question, v.Checkpoint, back, v.Question)
	})
}
