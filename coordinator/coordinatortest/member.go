package coordinatortest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"fermata/imageio/object"
	"fermata/imageio/repository"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// member drives the round.Member of one incarnation of a cluster. It carries out all actions within
// the call that causes them. It has no clock, no journal and no links: budgets never end, and the
// markers of the other nodes arrive at once.
//
// Concurrency: guarded by the agent's mu.
type member struct {
	needs string // GuestReport.RestartNeeds in the present round

	agent   *Agent
	guests  map[string]*guest
	machine *round.Member

	// State of the newest round:
	saved   []savedGuest
	written *repository.Writer // nil until it has finished
	failure fault.Class        // class of the answers after the round has failed
}

// savedGuest is a guest as it was at the cut.
type savedGuest struct {
	console []byte // nil: it is not saved
	bases   map[string][]byte
	spec    *api.GuestSpec
	memory  []byte
	report  *api.GuestReport
}

func (a *Agent) newMember(cluster string, epoch uint64, guests map[string]*guest) (*member, error) {
	machine, err := round.NewMember(round.MemberConfig{
		Cluster: cluster, Node: round.NodeID(a.cfg.Name), Epoch: round.Epoch(epoch), Tick: time.Millisecond,
	})
	if err != nil {
		return nil, fault.Wrap(fault.Invalid, err, "")
	}
	return &member{agent: a, guests: guests, machine: machine, failure: fault.Aborted}, nil
}

// call passes a request to the state machine, does the work, and returns the answer.
func (m *member) call(ctx context.Context, req round.Request) (payload []byte, err error) {
	switch err := m.machine.Step(req); {
	case errors.Is(err, round.ErrFenced), errors.Is(err, round.ErrStaleEpoch):
		return nil, fault.Wrap(fault.Stale, err, "round")
	case errors.Is(err, round.ErrBusy):
		m.work(ctx)
		return nil, fault.Wrap(fault.Busy, err, "round")
	case err != nil:
		return nil, fault.Wrap(fault.Invalid, err, "round")
	}
	reply := m.work(ctx)[0] // no other call is open
	if reply.Result == round.ResultFailed {
		return nil, fault.New(m.failure, "%s", reply.Reason)
	}
	return reply.Payload, nil
}

// work carries out all actions, and returns the replies.
func (m *member) work(ctx context.Context) (replies []round.Reply) {
	for m.machine.HasReady() {
		ready := m.machine.Ready()
		for _, action := range ready.Actions {
			m.do(ctx, action)
		}
		replies = append(replies, ready.Replies...)
	}
	return replies
}

// do carries out an action and reports its result to the state machine.
func (m *member) do(ctx context.Context, action round.Action) {
	epoch := action.Round.Epoch
	switch action.Kind {
	case round.PrepareGuests:
		m.saved, m.failure, m.needs = nil, fault.Aborted, ""
		if action.Options.LastChance {
			m.needs = m.agent.lostBase
		}
		m.machine.GuestsPrepared(epoch)
	case round.StopGuests:
		m.machine.GuestsStopped(epoch)
	case round.SaveState:
		m.save()
		m.machine.StateSaved(epoch)
	case round.CutGuests:
		m.save()
		m.machine.GuestsCut(epoch)
	case round.SendMarkers:
		runtime.Gosched() // agents in one process share processors, and this work must not delay the others' cuts
		for _, node := range action.Members {
			m.machine.MarkerFrom(epoch, node)
		}
	case round.RecordChannels:
		if !action.Options.DiscardChannels {
			for _, g := range m.saved {
				g.report.FramesRecorded = m.guests[g.spec.GetName()].frames
			}
		}
	case round.ResumeGuests:
		m.machine.GuestsResumed(epoch)
	case round.KeepStopped:
		m.machine.GuestsKept(epoch)
	case round.KeepImage:
		if m.written != nil {
			m.written.Committed()
		}
	case round.StartPersist:
		m.written = nil
		if payload, err := m.persist(ctx, action.Round); err != nil {
			m.fail(action, err)
		} else {
			m.machine.PersistDone(epoch, payload)
		}
	}
}

// fail reports that an action has failed. The answers keep the class of err, unless that class would
// make the coordinator repeat the call.
func (m *member) fail(action round.Action, err error) {
	if c := fault.ClassOf(err); c != fault.Unavailable && c != fault.Busy && c != fault.Unknown {
		m.failure = c
	}
	m.machine.StepFailed(action.Round.Epoch, action.Kind.Step(), err.Error())
}

// save copies the memory of all guests.
func (m *member) save() {
	for i, name := range sortedKeys(m.guests) {
		g := m.guests[name]
		m.saved = append(m.saved, savedGuest{console: m.agent.saveConsole(g), spec: g.spec, bases: g.bases, memory: slices.Clone(g.memory), report: &api.GuestReport{
			Name: name, Node: m.agent.cfg.Name, PauseUs: 2000 + uint64(i), GateUs: 100, StopUs: 200, DevicesUs: 300, MemoryUs: 400,
			ChannelsUs: 500, ResumeUs: 600, StoppedUnixNs: time.Now().Add(m.agent.ahead).UnixNano(), UndrainedNics: uint32(i),
			RawBytes: MemoryBytes, NonZeroBytes: (commonPages + ownPages) * pageBytes, RestartNeeds: m.needs,
		}})
	}
}

// persist writes the saved guests to the repository and returns the node's image, encoded.
func (m *member) persist(ctx context.Context, id round.ID) ([]byte, error) {
	image := &api.NodeImage{Node: m.agent.cfg.Name, QemuVersion: "7.2.22"}
	cfg := repository.WriterConfig{Cluster: id.Cluster, Epoch: uint64(id.Epoch), Node: image.Node}
	w, err := m.agent.repo.Within(ctx, 0).Begin(ctx, cfg)
	if err != nil {
		return nil, err
	}
	for _, g := range m.saved {
		written, err := g.write(ctx, w, m.agent.vendor)
		if err != nil {
			return nil, err
		}
		image.Guests, image.Reports = append(image.Guests, written), append(image.Reports, g.report)
	}
	result, err := w.Finish(ctx)
	if err != nil {
		return nil, err
	}
	image.Packs, image.StoredBytes, image.NewUniqueBytes = result.Packs, result.StoredBytes, result.NewUniqueBytes
	image.Witnesses, m.written = result.Witnesses, w
	for _, g := range image.Guests {
		for _, o := range g.Objects {
			o.Guide = w.Guide(repository.Ref{ID: object.ID(o.Id), Size: int64(o.SizeBytes)})
		}
	}
	return proto.Marshal(image)
}

func (g savedGuest) write(ctx context.Context, w *repository.Writer, vendor string) (*api.GuestImage, error) {
	type part struct {
		kind, name string
		data       []byte
		count      uint64
	}
	name := g.spec.GetName()
	parts := []part{{"memory", "ram", g.memory, 0}, {"devices", "devices", []byte("devices of " + name), 0}}
	if n := g.report.GetFramesRecorded(); n > 0 {
		parts = append(parts, part{"channel", "eth0", fmt.Appendf(nil, "%d frames for %s", n, name), n})
	}
	if g.console != nil {
		parts = append(parts, part{"channel", consoleChannel, g.console, 0})
	}
	for _, disk := range sortedKeys(g.bases) {
		parts = append(parts, part{"disk-base", disk, g.bases[disk], 0})
	}
	image := &api.GuestImage{Guest: name, Machine: machine(g.spec, vendor)}
	for _, p := range parts {
		ref, err := w.PutBytes(ctx, p.data)
		if err != nil {
			return nil, err
		}
		image.Objects = append(image.Objects, &api.ImageObject{Kind: p.kind, Name: p.name, Id: ref.ID[:], SizeBytes: uint64(ref.Size), Count: p.count})
	}
	return image, nil
}
