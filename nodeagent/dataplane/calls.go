package dataplane

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"fermata/nodeagent/fabric"
	"fermata/vmm/descriptor"
)

// call carries out one request. It owns the descriptors of in.
func (s *Server) call(ctx context.Context, f *fabric.Fabric, in incoming) (out reply, frames []byte, err error) {
	r := in.request
	switch r.Op {
	case opJoin, opJoinTap, opUplink:
		return reply{}, nil, join(f, r, in.files)
	}
	defer closeFiles(in.files) // other requests need no descriptors
	switch r.Op {
	case opClusters:
		out.Clusters, err = f.Clusters()
	case opContinue:
		err = f.ContinueCluster(r.Cluster, r.Since, r.Epoch)
	case opRemove:
		s.forget(func(k guestKey) bool { return k.cluster == r.Cluster })
		err = f.RemoveCluster(r.Cluster)
	case opPeers:
		err = f.SetPeers(r.Cluster, r.Peers)
	case opStats:
		var stats fabric.ClusterStats
		stats, err = f.ClusterStats(r.Cluster)
		out.Stats = &stats
	case opLeave:
		s.forget(func(k guestKey) bool { return k == guestKey{r.Cluster, r.Guest} })
		err = f.Leave(r.Cluster, r.Guest)
	case opBelongs:
		err = s.belongs(guestKey{r.Cluster, r.Guest}, Process{PID: r.PID, Output: r.Output, OutputBytes: r.OutputBytes})
	case opInject:
		var recorded [][]byte
		if recorded, err = fabric.DecodeFrames(in.frames); err == nil {
			err = f.Inject(r.Cluster, fabric.PortKey{Guest: r.Guest, NIC: r.NIC}, recorded)
		}
	case opRefill:
		err = f.Refill(r.Cluster, r.Guest)
	case opDurable:
		f.Durable(r.Cluster, r.Epoch)
	case opBeginFault, opHostFault:
		err = f.BeginFault(r.Cluster, r.Since, r.Rule, r.CheckOnly)
	case opReadFault:
		out.Fault, err = f.ReportFault(r.Cluster, r.ID, r.End)
	case opFence:
		err = s.fencer.Set(r.Orders)
	case opOrders:
		out.Orders = s.fencer.Orders()
	default:
		return cutCall(ctx, f, r)
	}
	return out, nil, err
}

// cutCall carries out a request that belongs to a cut.
func cutCall(ctx context.Context, f *fabric.Fabric, r request) (out reply, frames []byte, err error) {
	switch r.Op {
	case opBeginCut:
		err = f.BeginCut(r.Cluster, r.Epoch, r.Members, r.For)
	case opGate:
		out.Early, err = f.Gate(r.Cluster, r.Guest, r.For)
	case opDrain:
		out.Count, err = f.Drain(ctx, r.Cluster, r.Guest, r.For)
	case opPassCut:
		err = f.PassCut(ctx, r.Cluster, r.Epoch, r.Guest)
	case opUngate:
		err = f.Ungate(r.Cluster, r.Guest)
	case opSendMarkers:
		err = f.SendMarkers(r.Cluster, r.Epoch)
	case opWaitMarkers:
		err = f.WaitMarkers(ctx, r.Cluster, r.Epoch)
	case opAwaitFlush:
		out.Lost, err = f.AwaitFlush(ctx, r.Cluster, r.Epoch)
	case opChannelState:
		var state map[fabric.PortKey][][]byte
		state, err = f.ChannelState(r.Cluster, r.Epoch)
		for nic, recorded := range state {
			b := fabric.EncodeFrames(recorded)
			out.Cards = append(out.Cards, recordedCard{PortKey: nic, Bytes: len(b)})
			frames = append(frames, b...)
		}
	case opEndCut:
		f.EndCut(r.Cluster, r.Epoch)
	default:
		err = fmt.Errorf("request %q: unknown: %w", r.Op, fabric.ErrMalformed)
	}
	return out, frames, err
}

// join attaches a NIC or an uplink. It takes ownership of files.
func join(f *fabric.Fabric, r request, files []*os.File) error {
	if r.Op == opUplink {
		if len(files) != 1 {
			closeFiles(files)
			return fmt.Errorf("attach uplink: got %d descriptors, want 1: %w", len(files), fabric.ErrMalformed)
		}
		return f.AttachUplink(fabric.UplinkConfig{
			Cluster: r.Cluster, Network: r.Network, Outside: r.Outside, Device: files[0], Gateway: r.Gateway,
		})
	}
	cfg := fabric.PortConfig{Cluster: r.Cluster, Network: r.Network, Guest: r.Guest, NIC: r.NIC, MAC: r.MAC, Gated: r.Gated}
	if r.Op == opJoinTap {
		cfg.Kernel = &fabric.KernelCard{Tap: files, Peers: r.Members}
		return f.Join(cfg)
	}
	if len(files) != 2 {
		closeFiles(files)
		return fmt.Errorf("attach nic: got %d descriptors, want 2: %w", len(files), fabric.ErrMalformed)
	}
	cfg.FabricEnd, cfg.GuestEnd = files[0], files[1]
	return f.Join(cfg)
}

// trace sends one reply for each batch of events. It returns the error that ended the trace, for
// the last reply.
func trace(ctx context.Context, f *fabric.Fabric, c *conn, r request) error {
	return f.Trace(ctx, r.Cluster, r.Network, func(events []fabric.Traced, lost uint64) error {
		part := reply{More: true, Lost: lost, Events: make([]event, len(events))}
		var frames []byte
		for i, e := range events {
			frames = append(frames, e.Data...)
			part.Events[i] = event{Traced: e, Bytes: len(e.Data)}
			part.Events[i].Data = nil
		}
		return c.write(part, frames)
	})
}

// process is the process of a guest. The data plane is needed as long as one of them runs.
type process struct {
	pidfd       int
	output      []string // immutable; see Process
	outputBytes int64    // immutable
}

// belongs registers the process of a guest.
func (s *Server) belongs(guest guestKey, p Process) error {
	pidfd, err := unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return fmt.Errorf("watch process %d of guest %s of cluster %s: %w", p.PID, guest.guest, guest.cluster, err)
	}
	s.forget(func(k guestKey) bool { return k == guest })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.guests[guest] = &process{pidfd: pidfd, output: p.Output, outputBytes: p.OutputBytes}
	return nil
}

// forget removes the processes of the guests for which gone returns true.
func (s *Server) forget(gone func(guestKey) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, p := range s.guests {
		if gone(k) {
			p.close()
			delete(s.guests, k)
		}
	}
}

// runs reports whether the process still runs. Its pidfd becomes readable when it ends
// (pidfd_open(2)).
func (p *process) runs() bool {
	ended, _ := descriptor.Readable(p.pidfd, 0)
	return !ended
}

func (p *process) close() { _ = unix.Close(p.pidfd) } // nothing was written through it
