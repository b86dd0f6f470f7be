package lifecycle

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"fermata/imageio/extent"
	"fermata/nodeagent/guest"
	"fermata/nodeagent/internal/crew"
	"fermata/nodeagent/journal"
	"fermata/nodeagent/wire"
	"fermata/protocol/api"
	"fermata/vmm"
	"fermata/vmm/qemu"
)

const (
	// attachBudget bounds the recovery of one guest. A monitor that does not answer must not delay
	// the recovery of the other guests for long.
	attachBudget = 5 * time.Second

	// attachWidth bounds how many guests are recovered at once.
	attachWidth = 16
)

// Recover finds the guests that an earlier agent created and reconnects them to the data plane. It
// resumes guests that were paused for a checkpoint: the round has lost this member and cannot
// commit. It removes partly created guests. A guest that has ended or cannot be reached is listed
// as such until it is destroyed, and does not prevent the recovery of the others.
func (k *Keeper) Recover(ctx context.Context) error {
	clusters, err := k.Host.Journal.Clusters()
	if err != nil {
		return err
	}
	guests, err := k.Host.Journal.Guests()
	if err != nil {
		return err
	}
	epochs, err := k.Host.Epochs(clusters)
	if err != nil {
		return err
	}
	k.Host.Load(clusters)
	defer k.Faults.Load().End()
	if err := k.Wire.ForgetUnknown(clusters, guests); err != nil {
		return err
	}
	known := map[string]wire.Known{}
	for _, rec := range guests {
		if known[rec.Cluster] != nil {
			continue
		}
		c, err := k.clusterOf(rec)
		if err != nil {
			return err
		}
		c.SetWired(k.Wire.Plane.Incarnation())
		if known[c.Name], err = k.Wire.RejoinCluster(c, epochs[c.Name]); err != nil {
			return err
		}
	}
	g, gctx := crew.New(ctx)
	g.SetLimit(attachWidth)
	for _, rec := range guests {
		g.Go(func() error {
			if err := k.recoverGuest(gctx, rec, known[rec.Cluster]); err != nil {
				return fmt.Errorf("guest %s of cluster %s: %w", rec.Name, rec.Cluster, err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	k.Faults.Recover(ctx)
	k.Wire.TryFence()
	for _, c := range k.Host.Clusters() {
		if err := k.Wire.LeaveCluster(c); err != nil {
			return err
		}
		if len(c.Residents()) > 0 {
			if err := k.Wire.ConnectCluster(c); err != nil {
				return err
			}
		}
		if c.Record().Released {
			if err := k.letRun(ctx, c); err != nil { // FinishReleases tries again
				k.Host.Log.Error("cannot resume released guests", "cluster", c.Name, "error", err)
			}
		}
	}
	return k.Rounds.Recover()
}

// recoverGuest recovers one guest. It returns only errors of the journal. Problems with the guest
// itself are logged, and the guest is then lost.
func (k *Keeper) recoverGuest(ctx context.Context, rec journal.Guest, known wire.Known) error {
	c, err := k.clusterOf(rec)
	if err != nil {
		return err
	}
	spec, err := decodeSpec(rec.Spec)
	if err != nil {
		return err
	}
	state, err := k.machineState(rec)
	if err != nil {
		return err
	}
	g := &guest.Guest{
		Cluster: rec.Cluster, Spec: spec, Dir: k.Host.Dir(rec.Cluster, rec.Name), Epoch: cmp.Or(rec.Epoch, c.Record().Epoch), Lacked: rec.Lacked,
	}
	g.Boot = guest.BootFiles{Kernel: state.Config.Kernel, Initrd: state.Config.Initrd, Seed: seedOf(state.Config)}
	g.Process, g.Origin, g.Pinning = state, guest.Inherited, state.Config.Pinning
	log := k.Host.Log.With("cluster", rec.Cluster, "guest", rec.Name)
	ctx, cancel := context.WithTimeout(ctx, attachBudget)
	defer cancel()
	if !rec.Created {
		log.Warn("the agent ended while it was creating this guest; removing it")
		// The agent may have died before it recorded the process.
		if ended, err := qemu.EndStrays(ctx, k.Host.MemoryPath(rec.Cluster, rec.Name)); err != nil || ended > 0 {
			log.Warn("killed QEMU processes without a record", "processes", ended, "error", err)
		}
		if err := k.destroyGuest(ctx, c, g); err != nil {
			log.Error("cannot remove a partly created guest", "error", err)
		}
		return nil
	}
	switch err := k.takeBack(ctx, c, g, rec, known); {
	case err == nil:
		g.Bases.Load(rec.Bases)
		g.Bases.Use(state.Config.Disks)
		k.Host.OpenTool(c, g)
		k.Host.OpenHooks(g, rec.Quiesced)
		c.Complete(g)
		k.Host.Watch(c, g)
		k.identifyLater(g)
		log.Info("guest recovered", "pid", g.Machine.PID())
	case errors.Is(err, vmm.ErrGone):
		if err := k.Wire.Plane.Leave(rec.Cluster, rec.Name); err != nil {
			log.Error("cannot remove a dead guest from the data plane", "error", err)
		}
		g.Bases.Load(rec.Bases)
		k.Host.EndedMeanwhile(c, g, rec, err)
	default:
		log.Error("guest cannot be reached", "error", err, "may-be-quiesced", rec.Quiesced)
		c.SetAside(g)
	}
	return nil
}

// takeBack connects to the guest's process. It reconnects those of the guest's NICs to the data
// plane that are not in known.
func (k *Keeper) takeBack(ctx context.Context, c *guest.Cluster, g *guest.Guest, rec journal.Guest, known wire.Known) (err error) {
	if err := g.Attach(ctx); err != nil {
		return err
	}
	if err := k.Host.Hide(ctx, g, extent.Of(rec.ExcludedMemory...), extent.Of(rec.Zeroed...)); err != nil {
		return err
	}
	g.NICs = wire.FabricCards(g.Spec)
	g.Injected, err = k.Wire.RejoinGuest(c, g, known)
	return err
}

// machineState returns the record of a guest's process, or the zero State if the guest never had
// one. If the agent died before it journalled the record, the guest's directory still contains it.
func (k *Keeper) machineState(rec journal.Guest) (qemu.State, error) {
	var state qemu.State
	if len(rec.Machine) > 0 {
		if err := json.Unmarshal(rec.Machine, &state); err != nil {
			return state, fmt.Errorf("decode machine: %w", err)
		}
		return state, nil
	}
	state, err := qemu.ReadState(k.Host.Dir(rec.Cluster, rec.Name))
	if errors.Is(err, fs.ErrNotExist) {
		return qemu.State{}, nil
	}
	return state, err
}

func decodeSpec(b json.RawMessage) (*api.GuestSpec, error) {
	var spec api.GuestSpec
	if err := protojson.Unmarshal(b, &spec); err != nil {
		return nil, fmt.Errorf("decode guest: %w", err)
	}
	return &spec, nil
}

func (k *Keeper) clusterOf(rec journal.Guest) (*guest.Cluster, error) {
	c := k.Host.Cluster(rec.Cluster)
	if c == nil {
		return nil, fmt.Errorf("the journal has guest %s of cluster %s, but no record of the cluster", rec.Name, rec.Cluster)
	}
	return c, nil
}
