package coordinatortest

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/fnv"
	"maps"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
)

// Sizes of the fake guests' memory, in pages.
const (
	pageBytes   = object.PageBytes
	commonPages = 4 // the same in all guests
	ownPages    = 4
	zeroPages   = 8
	// MemoryBytes is the size of a fake guest's memory, whatever its specification says.
	MemoryBytes = (commonPages + ownPages + zeroPages) * pageBytes
)

// UniqueBytes returns the size of the distinct pages of n freshly booted guests.
func UniqueBytes(n int) uint64 { return uint64(commonPages+n*ownPages) * pageBytes }

// boot returns the memory of a freshly booted guest.
func boot(cluster, name string) []byte {
	memory := make([]byte, MemoryBytes)
	for i := range commonPages {
		binary.LittleEndian.PutUint64(memory[i*pageBytes:], uint64(i)+1)
	}
	h := fnv.New64a()
	_, _ = h.Write([]byte(cluster + "/" + name)) // a hash never fails
	for i := range ownPages {
		binary.LittleEndian.PutUint64(memory[(commonPages+i)*pageBytes:], h.Sum64()+uint64(i))
	}
	return memory
}

// machine returns the description of the guest's machine, which is compared before a
// restart, except for the vendor of the node's processors.
func machine(spec *api.GuestSpec, vendor string) []byte {
	d := map[string]any{"machine": spec.GetMachine(), "cpu": spec.GetCpu(), "memory": spec.GetMemoryBytes()}
	if vendor != "" && spec.GetAccel() != "tcg" {
		d["cpu_vendor"] = vendor
	}
	b, err := json.Marshal(d)
	if err != nil {
		panic(err) // cannot fail for strings and a number
	}
	return b
}

// Describe implements api.NodeServer.
func (a *Agent) Describe(ctx context.Context, _ *api.DescribeRequest) (info *api.NodeInfo, err error) {
	err = a.meet(ctx, Describe, func() error {
		info = a.info()
		return nil
	})
	return info, err
}

// CheckGuests implements api.NodeServer. It finds everything that would make CreateGuests
// fail. It looks for damaged bytes only on request.
func (a *Agent) CheckGuests(req *api.CheckGuestsRequest, stream grpc.ServerStreamingServer[api.CheckGuestsUpdate]) error {
	return a.meet(stream.Context(), Check, func() error {
		create := req.GetCreate()
		a.mu.Lock()
		free := a.cfg.MemoryBytes - a.used()
		if c := a.clusters[create.GetCluster()]; c != nil {
			free += c.memory()
		}
		a.mu.Unlock()
		for _, spec := range create.GetGuests() {
			if spec.GetMemoryBytes() > free {
				return fault.New(fault.NoSpace, "guest %s of cluster %s does not fit", spec.GetName(), create.GetCluster())
			}
			free -= spec.GetMemoryBytes()
		}
		if err := a.checkImages(stream.Context(), req); err != nil {
			return err
		}
		if n := uint64(len(create.GetImages())); n > 0 { // the last numbers of a real agent need not be complete either
			if err := stream.Send(&api.CheckGuestsUpdate{DoneBytes: n, TotalBytes: 2 * n}); err != nil {
				return err
			}
		}
		return stream.Send(&api.CheckGuestsUpdate{Checked: true})
	})
}

func (a *Agent) checkImages(ctx context.Context, req *api.CheckGuestsRequest) error {
	create := req.GetCreate()
	if len(create.GetImages()) == 0 {
		return nil
	}
	if req.GetReadData() {
		_, err := a.makeGuests(ctx, create)
		return err
	}
	reader, err := a.repo.NewReader(ctx, create.GetPacks())
	if err != nil {
		return err
	}
	for i, image := range create.GetImages() {
		if err := compatible(create.GetGuests()[i], image); err != nil {
			return err
		}
		for _, o := range image.GetObjects() {
			if _, err := reader.UniquePages(ctx, []repository.Ref{refOf(o)}); err != nil {
				return err
			}
		}
	}
	return nil
}

// CreateGuests implements api.NodeServer.
func (a *Agent) CreateGuests(req *api.CreateGuestsRequest, stream grpc.ServerStreamingServer[api.CreateGuestsUpdate]) error {
	return a.meet(stream.Context(), Create, func() error {
		made, err := a.makeGuests(stream.Context(), req)
		if err != nil {
			return err
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		if ctx := stream.Context(); ctx.Err() != nil {
			return context.Cause(ctx) // like the real agent: guests that were destroyed in the meantime must not come back
		}
		c, err := a.admit(req.GetCluster(), req.GetFence())
		if err != nil {
			return err
		}
		a.loginSecret = req.GetLoginSecret()
		if err := a.addGuests(c, req, made); err != nil {
			return err
		}
		for _, name := range sortedKeys(c.guests) {
			u := &api.CreateGuestsUpdate{
				Guest: name, Created: true, DoneBytes: MemoryBytes, TotalBytes: MemoryBytes, FramesInjected: c.guests[name].injected,
			}
			if len(req.GetImages()) > 0 {
				u.FirmwareReplaced, u.MemoryMissing = a.replaced, a.missing
			}
			if a.arriving != nil && req.GetMemory() != api.MemoryLoading_MEMORY_LOADING_EAGER {
				u.Load = &api.GuestLoad{Way: api.WayLazy}
			}
			if err := stream.Send(u); err != nil {
				return err
			}
		}
		return nil
	})
}

// addGuests adds the guests that were made for req to the cluster. A repeated request changes nothing.
//
// Preconditions: mu is held.
func (a *Agent) addGuests(c *cluster, req *api.CreateGuestsRequest, made map[string]*guest) (err error) {
	if len(c.guests) > 0 {
		same := func(x, y *guest) bool { return proto.Equal(x.spec, y.spec) }
		if c.epoch != req.GetEpoch() || !maps.EqualFunc(c.guests, made, same) {
			return fault.New(fault.Exists, "cluster %s already has guests of epoch %d", req.GetCluster(), c.epoch)
		}
		return nil
	}
	var need uint64
	for _, g := range made {
		if job := g.spec.GetJob(); job != nil && !(&api.NodeInfo{Jobs: a.jobs}).Hosts(job) {
			return fault.New(fault.Unavailable, "%s no longer runs on this node", job.Text())
		}
		need += g.spec.GetMemoryBytes()
	}
	if free := a.cfg.MemoryBytes - a.used(); need > free {
		return fault.New(fault.NoSpace, "cluster %s needs %d bytes, %d are free", req.GetCluster(), need, free)
	}
	if c.member, err = a.newMember(req.GetCluster(), req.GetEpoch(), made); err != nil {
		return err
	}
	c.guests, c.epoch, c.peers, c.fencing = made, req.GetEpoch(), req.GetPeers(), req.GetFencing()
	return nil
}

// makeGuests boots the guests of a request or restores them from their images.
func (a *Agent) makeGuests(ctx context.Context, req *api.CreateGuestsRequest) (map[string]*guest, error) {
	made := map[string]*guest{}
	var reader *repository.Reader
	if len(req.GetPacks()) > 0 {
		var err error
		repo := a.repo.Within(ctx, 0)
		if err = repo.Expect(repository.Holder{Cluster: req.GetCluster(), Node: a.cfg.Name}, req.GetPacks()); err != nil {
			return nil, err
		}
		if reader, err = repo.NewReader(ctx, req.GetPacks()); err != nil {
			return nil, err
		}
	}
	for i, spec := range req.GetGuests() {
		g := &guest{spec: spec, console: a.newConsole(spec.GetName(), req.GetEpoch())}
		if err := g.readBases(ctx, reader); err != nil {
			return nil, err
		}
		if len(req.GetImages()) == 0 {
			g.memory = boot(req.GetCluster(), spec.GetName())
		} else if err := g.restore(ctx, reader, req.GetImages()[i]); err != nil {
			return nil, err
		}
		made[spec.GetName()] = g
	}
	return made, nil
}

// readBases reads the base images that the guest's disks have in the repository.
func (g *guest) readBases(ctx context.Context, reader *repository.Reader) (err error) {
	g.bases = map[string][]byte{}
	for _, d := range g.spec.GetDisks() {
		if d.GetImage() == "" {
			continue
		}
		if reader == nil || d.GetImageContent() == nil {
			return fault.New(fault.Invalid, "disk %s: the content of image %s is missing", d.GetName(), d.GetImage())
		}
		if g.bases[d.GetName()], err = reader.ReadBytes(ctx, refOf(d.GetImageContent()), MemoryBytes); err != nil {
			return err
		}
	}
	return nil
}

// compatible returns an error if the image belongs to another machine.
func compatible(spec *api.GuestSpec, image *api.GuestImage) error {
	var was, is map[string]any
	here := machine(spec, "")
	if err := errors.Join(json.Unmarshal(image.GetMachine(), &was), json.Unmarshal(here, &is)); err != nil {
		return fault.Wrap(fault.Invalid, err, "machine of guest %s", spec.GetName())
	}
	delete(was, "cpu_vendor")
	if image.GetGuest() != spec.GetName() || !jsonEqual(was, is) {
		return fault.New(fault.Mismatch, "guest %s: machine was %s, is %s", spec.GetName(), image.GetMachine(), here)
	}
	return nil
}

func refOf(o *api.ImageObject) repository.Ref {
	return repository.Ref{ID: object.ID(o.GetId()), Size: int64(o.GetSizeBytes())}
}

func (g *guest) restore(ctx context.Context, reader *repository.Reader, image *api.GuestImage) error {
	if err := compatible(g.spec, image); err != nil {
		return err
	}
	for _, o := range image.GetObjects() {
		data, err := reader.ReadBytes(ctx, refOf(o), max(MemoryBytes, maxSavedBytes))
		if err != nil {
			return err
		}
		switch o.GetKind() {
		case "memory":
			g.memory = data
		case "channel":
			if g.injected += o.GetCount(); o.GetName() == consoleChannel {
				if err := proto.Unmarshal(data, &g.console.saved); err != nil {
					return err
				}
			}
		}
	}
	if len(g.memory) != MemoryBytes {
		return fault.New(fault.Corrupt, "guest %s: no memory in its image", g.spec.GetName())
	}
	return nil
}

func jsonEqual(a, b any) bool {
	x, errX := json.Marshal(a)
	y, errY := json.Marshal(b)
	return errX == nil && errY == nil && slices.Equal(x, y)
}

// StepClocks implements api.NodeServer as if every guest had a guest agent. From then on the
// guests run behind closed gates.
func (a *Agent) StepClocks(ctx context.Context, req *api.StepClocksRequest) (*api.StepClocksReply, error) {
	err := a.advance(ctx, StepClocks, req.GetCluster(), req.GetFence(), func(c *cluster) { c.clocked = true })
	return &api.StepClocksReply{}, err
}

// ReleaseGuests implements api.NodeServer.
func (a *Agent) ReleaseGuests(ctx context.Context, req *api.ReleaseGuestsRequest) (*api.ReleaseGuestsReply, error) {
	err := a.advance(ctx, Release, req.GetCluster(), req.GetFence(), func(c *cluster) { c.released = true })
	return &api.ReleaseGuestsReply{}, err
}

// advance applies step to a cluster, which must have guests on this node.
func (a *Agent) advance(ctx context.Context, call Call, name string, f *api.Fence, step func(*cluster)) error {
	return a.meet(ctx, call, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		c, err := a.admit(name, f)
		if err != nil {
			return err
		}
		if len(c.guests) == 0 {
			return a.noGuests(name)
		}
		step(c)
		return nil
	})
}

func (a *Agent) noGuests(cluster string) error {
	return fault.New(fault.NotFound, "cluster %s has no guests on node %s", cluster, a.cfg.Name)
}

// DestroyGuests implements api.NodeServer.
func (a *Agent) DestroyGuests(ctx context.Context, req *api.DestroyGuestsRequest) (*api.DestroyGuestsReply, error) {
	err := a.meet(ctx, Destroy, func() error {
		a.mu.Lock()
		defer a.mu.Unlock()
		c, err := a.admit(req.GetCluster(), req.GetFence())
		if err != nil {
			return err
		}
		c.destroy()
		return nil
	})
	return &api.DestroyGuestsReply{}, err
}

// TraceFrames implements api.NodeServer. It sends a single frame.
func (a *Agent) TraceFrames(req *api.TraceRequest, stream grpc.ServerStreamingServer[api.TraceChunk]) error {
	return stream.Send(&api.TraceChunk{Node: a.cfg.Name, Frames: []*api.TracedFrame{{Guest: "on " + a.cfg.Name, Nic: req.GetNetwork(), Data: []byte("frame")}}})
}
