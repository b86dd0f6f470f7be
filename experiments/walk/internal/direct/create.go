package direct

import (
	"maps"
	"slices"

	"fermata/experiments/walk/internal/blueprint"
	"fermata/experiments/walk/internal/guest"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// request is one to create a guest, with short ways to its parts.
type request struct {
	*api.CreateGuestsRequest
	guest *api.GuestSpec
	card  *api.NICSpec
	disk  *api.DiskSpec
}

func (s *session) request() (r request) {
	r.card = &api.NICSpec{Name: "eth0", Network: "lan", Mac: guest.MAC(0, 1, 2)}
	r.disk = &api.DiskSpec{Name: "d1", Path: s.Rig.Path(blueprint.BaseFile), Format: "raw"}
	r.guest = &api.GuestSpec{
		Name: "g1", Accel: s.Accel, Machine: s.Machine, Cpu: s.CPU, MemoryBytes: 16 << 20, Vcpus: 1,
		Kernel: s.Rig.Path("kernel"), Cmdline: guest.Shape{}.CommandLine(),
		Nics: []*api.NICSpec{r.card}, Disks: []*api.DiskSpec{r.disk},
	}
	r.CreateGuestsRequest = &api.CreateGuestsRequest{
		Fence: s.fence, Cluster: s.Cluster, Epoch: since, Guests: []*api.GuestSpec{r.guest},
		Peers: []*api.Peer{{Node: s.Peer.Name, FabricAddress: s.Peer.FabricAddress()}},
	}
	return r
}

// foreseeable are the flaws that a check must find, too.
var foreseeable = map[string]func(request){
	"no guests":          func(r request) { r.Guests = nil },
	"too many guests":    func(r request) { r.Guests = slices.Repeat(r.Guests, 1025) },
	"a guest twice":      func(r request) { r.Guests = slices.Repeat(r.Guests, 2) },
	"too many uplinks":   func(r request) { r.Uplinks = slices.Repeat([]*api.Uplink{{}}, 65) },
	"too many images":    func(r request) { r.Images = []*api.GuestImage{{}, {}} },
	"another's image":    func(r request) { r.Images = []*api.GuestImage{{Guest: "g2"}} },
	"an empty image":     func(r request) { r.Images = []*api.GuestImage{{Guest: "g1"}} },
	"no epoch":           func(r request) { r.Epoch = 0 },
	"an unknown loading": func(r request) { r.Disks = 99 },
	"too many cards":     func(r request) { r.guest.Nics = slices.Repeat(r.guest.Nics, 33) },
	"a card twice":       func(r request) { r.guest.Nics = slices.Repeat(r.guest.Nics, 2) },
	"a disk twice":       func(r request) { r.guest.Disks = slices.Repeat(r.guest.Disks, 2) },
	"no address":         func(r request) { r.card.Mac = "" },
	"an unknown bridge":  func(r request) { r.card.Bridge = "nowhere" },
	"two bases":          func(r request) { r.disk.Image = "base" },
	"a missing base":     func(r request) { r.disk.Path += ".missing" },
	"a wrong format":     func(r request) { r.disk.Format = "qcow2" },
	"too small a disk":   func(r request) { r.disk.SizeBytes = 1 << 20 },
	"too much memory":    func(r request) { r.guest.MemoryBytes = 1 << 40 },
	"a missing kernel":   func(r request) { r.guest.Kernel += ".missing" },
	"an unknown machine": func(r request) { r.guest.Machine = "pc-q35-99.0" },
	"huge pages":         func(r request) { r.guest.HugePages = true },
	"a relative socket":  func(r request) { r.guest.Adopt = "qmp" },
	"a socket and disks": func(r request) { r.guest.Adopt = r.disk.Path },
}

// unforeseeable are those that may show only while the guest is created. Some would be defects of a coordinator, so
// their class may be internal.
var unforeseeable = map[string]func(request){
	"a wrong pack":        func(r request) { r.Images, r.Packs = []*api.GuestImage{{Guest: "g1"}}, []string{"?"} },
	"an unknown fencing":  func(r request) { r.Fencing = 99 },
	"a group's address":   func(r request) { r.card.Mac = "01:00:00:00:00:01" },
	"a peer without name": func(r request) { r.Peers[0].Node = "" },
	"a peer's address": func(r request) {
		r.card.Mac, r.Peers[0].Cards = "02:00:00:00:00:01", []*api.PeerCard{{Network: "lan", Mac: []byte{2, 0, 0, 0, 0, 1}}}
	},
	"a peer's wrong card": func(r request) { r.Peers[0].Cards = []*api.PeerCard{{}} },
	"a missing socket":    func(r request) { r.Guests[0] = &api.GuestSpec{Name: "g1", Adopt: r.disk.Path + ".qmp"} },
	"memory that it lacks": func(r request) {
		r.guest.ExcludedMemory = []*api.MemoryRange{{Start: 1 << 30, Bytes: 4096}}
	},
}

// causes are the classes that name one.
var causes = []fault.Class{fault.Invalid, fault.NotFound, fault.Denied, fault.NoSpace, fault.Mismatch, fault.Corrupt}

func (s *session) create(r request) error {
	return endOf(s.agent.CreateGuests(s.ctx, r.CreateGuestsRequest))
}

func (s *session) check(r request) error {
	return endOf(s.agent.CheckGuests(s.ctx, &api.CheckGuestsRequest{Create: r.CreateGuestsRequest}))
}

func (s *session) release(f *api.Fence) error {
	return errorOf(s.agent.ReleaseGuests(s.ctx, &api.ReleaseGuestsRequest{Fence: f, Cluster: s.Cluster}))
}

func (s *session) stepClocks(f *api.Fence) error {
	return errorOf(s.agent.StepClocks(s.ctx, &api.StepClocksRequest{Fence: f, Cluster: s.Cluster}))
}

func (s *session) destroy(f *api.Fence) error {
	return errorOf(s.agent.DestroyGuests(s.ctx, &api.DestroyGuestsRequest{Fence: f, Cluster: s.Cluster}))
}

// createWrongly sends requests with one flaw each. They must be refused, and leave nothing.
func (s *session) createWrongly() {
	s.want("check", s.check(s.request()), fault.None)
	for _, flaw := range slices.Sorted(maps.Keys(foreseeable)) {
		r := s.request()
		foreseeable[flaw](r)
		s.want("check with "+flaw, s.check(r), causes...)
		s.want("create with "+flaw, s.create(r), causes...)
		s.wantNothingLeft("create with " + flaw)
	}
	for _, flaw := range slices.Sorted(maps.Keys(unforeseeable)) {
		r := s.request()
		unforeseeable[flaw](r)
		s.want("create with "+flaw, s.create(r), append(slices.Clone(causes), fault.Exists, fault.Internal)...)
		s.wantNothingLeft("create with " + flaw)
	}
	early := s.request()
	early.guest.Job = &api.Job{Id: "999"}
	s.want("create before the job is admitted", s.create(early), fault.Unavailable)
	s.want("release without guests", s.release(s.fence), fault.NotFound)
	s.want("step clocks without guests", s.stepClocks(s.fence), fault.NotFound)
}

// createTwice repeats each call, as a coordinator does that has got no answer. Another request is no repetition.
func (s *session) createTwice() {
	s.want("create", s.create(s.request()), fault.None)
	s.want("prepare before the release", s.prepare(s.round(1), s.Peer.Name), fault.Invalid)
	s.want("abort", s.finish(s.round(1), false), fault.None)
	for range 2 {
		s.want("create again", s.create(s.request()), fault.None)
		s.want("step clocks", s.stepClocks(s.fence), fault.None)
		s.want("release", s.release(s.fence), fault.None)
		s.question()
	}
	later, larger, other := s.request(), s.request(), s.request()
	later.Epoch, larger.guest.Vcpus, other.guest.Name = 2*since, 2, "g2"
	for _, r := range []request{later, larger, other} {
		s.want("create something else", s.create(r), fault.Exists)
	}
}
