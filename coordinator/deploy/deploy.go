// Package deploy creates the guests of one cluster on their nodes, releases them together
// and destroys them. It makes all calls of the Node service that are not part of a round,
// each on many nodes at once.
//
// It decides nothing: the caller chooses where guests run and what happens after a failure.
// Every call is bounded and idempotent, and an error names the node and the step.
package deploy

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"fermata/coordinator/nodeconn"
	"fermata/coordinator/sharing"
	"fermata/protocol/api"
	"fermata/protocol/failpoint"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
	"fermata/protocol/login"
	"fermata/protocol/text"
)

// Names of the steps in progress events, logs and errors.
const (
	StepCheck   = "check-guests"
	StepCreate  = "create-guests"
	StepClocks  = "step-clocks"
	StepRelease = "release-guests"
	StepDestroy = "destroy-guests"
)

// Node says how to call a node.
type Node struct {
	Name          string
	Address       string // of its Node service
	FabricAddress string // of its fabric listener
	KernelAddress string // of its api.KernelNetwork; empty: it has none
	TakesDigest   bool   // it has api.FeatureMembersDigest
	LeavesOff     bool   // it has api.FeaturePoweredOff
	LoadsLazily   bool   // it has api.FeatureLazyMemory
	FindsPacks    bool   // it has api.FeatureOwnPacks

	RepositoryProblem string // why it cannot use the repository; empty: it can
}

// NodeOf returns the addresses of a registered node.
func NodeOf(info *api.NodeInfo) Node {
	return Node{
		Name: info.GetName(), Address: info.GetAddress(), FabricAddress: info.GetFabricAddress(),
		TakesDigest: slices.Contains(info.GetFeatures(), api.FeatureMembersDigest),
		LeavesOff:   slices.Contains(info.GetFeatures(), api.FeaturePoweredOff),
		LoadsLazily: slices.Contains(info.GetFeatures(), api.FeatureLazyMemory),
		FindsPacks:  slices.Contains(info.GetFeatures(), api.FeatureOwnPacks),

		KernelAddress:     info.GetKernelNetwork().GetAddress(),
		RepositoryProblem: info.GetRepositoryProblem(),
	}
}

// doubt returns an error of the node. One that has lost the repository misses intact data, so it cannot attest damage.
func (n Node) doubt(err error) error {
	if n.RepositoryProblem == "" || fault.ClassOf(err) != fault.Corrupt {
		return err
	}
	return fault.New(fault.Unavailable, "it cannot use the repository (%s): %s", n.RepositoryProblem, err.Error())
}

// Part is the part of a cluster that one node runs.
type Part struct {
	Node   Node
	Guests []*api.GuestSpec
	Images []*api.GuestImage // in the order of Guests; nil: boot afresh
	Packs  []string          // packs that contain the images
	// MorePacksIn names the checkpoint of which Packs is a part; see SharePacks. Empty: it is the whole.
	MorePacksIn string

	Uplinks  []*api.Uplink  // uplinks that the node opens
	Gateways []*api.Gateway // for the networks of Guests
}

// Incarnation is one run of a cluster, from a start or restart to its end.
type Incarnation struct {
	Cluster string
	Epoch   uint64 // epoch in which the guests start
	Fence   *api.Fence
	Disks   api.DiskLoading // when nodes copy the disks of new guests
	Fencing fencing.Policy

	Memory api.MemoryLoading // when nodes load the memory of restored guests; unspecified: before they run
	Shares bool              // see api.CreateGuestsRequest.ShareMemory
	Copies bool              // see api.CreateGuestsRequest.NewGeneration
	// InPlace lets the nodes that can do so end the guests of earlier incarnations themselves; see Part.Replaces.
	InPlace bool
	// ReadsOnce is api.CheckGuestsRequest.ReadOnce.
	ReadsOnce bool

	loginSecret [login.SecretBytes]byte // drawn by Create
}

// Made is the result of creating guests.
type Made struct {
	FramesInjected uint64
	Loads          []*api.GuestLoad // of restored guests, sorted by name; none from nodes without api.FeatureLazyMemory
	Lacking        []Lacking        // guests whose images lack memory of their machines, sorted by name
}

// Lacking lists the memory blocks that the image of a guest lacks, as text from its node.
type Lacking struct {
	Guest    string
	Replaced string // blocks filled with the node's firmware instead; empty: none
	Missing  string // blocks that remain empty; empty: none
}

// Config holds what a Deployer needs. All fields are required.
type Config struct {
	Nodes *nodeconn.Pool

	Status  time.Duration // bound of one status query
	Create  time.Duration // longest silence of a node that is creating guests
	Release time.Duration // bound of one node's release
	Destroy time.Duration // bound of one node's destroy

	Logger hclog.Logger
}

// Deployer makes the calls to the nodes.
//
// Concurrency: safe for use by several goroutines.
type Deployer struct {
	cfg Config // immutable
}

// New returns a Deployer.
func New(cfg Config) (*Deployer, error) {
	if cfg.Nodes == nil || cfg.Logger == nil || min(cfg.Status, cfg.Create, cfg.Release, cfg.Destroy) <= 0 {
		return nil, errors.New("deploy: a field of the configuration is missing or not positive")
	}
	return &Deployer{cfg: cfg}, nil
}

// Status queries one node for its description and its guests.
func (d *Deployer) Status(ctx context.Context, n Node) (*api.NodeInfo, error) {
	client, err := d.cfg.Nodes.Client(n.Name, n.Address)
	if err != nil {
		return nil, err
	}
	info, err := nodeconn.Ask(ctx, d.cfg.Status, func(ctx context.Context) (*api.NodeInfo, error) {
		return client.Describe(ctx, &api.DescribeRequest{})
	})
	if err != nil {
		return nil, fmt.Errorf("query node %s: %w", n.Name, err)
	}
	if info.GetName() != n.Name {
		return nil, fault.New(fault.Mismatch, "query node %s: node %s answers at %s", n.Name, info.GetName(), n.Address)
	}
	return info, nil
}

// CreateError is the error of the first node that could not create its guests.
type CreateError struct {
	Part  int // index among the parts
	cause error
}

func (e *CreateError) Error() string { return e.cause.Error() }

func (e *CreateError) Unwrap() error { return e.cause }

// Create creates the guests of every part, paused. The first failure cancels the work of
// the other nodes. progress may be called concurrently.
//
// On error (a *CreateError) some nodes may have guests, which the caller must destroy.
func (d *Deployer) Create(ctx context.Context, inc Incarnation, parts []Part, progress func(*api.Event)) (Made, error) {
	made := make([]Made, len(parts))
	var shared sharing.Check
	inc.loginSecret = [login.SecretBytes]byte(login.NewSecret())
	g, gctx := errgroup.WithContext(ctx)
	for i, p := range parts {
		g.Go(func() error {
			err := d.timed(inc, p.Node, StepCreate, func() (err error) {
				made[i], err = d.createOn(gctx, inc, p, peersOf(p.Node, parts), &shared, progress)
				return err
			})
			if err != nil {
				return &CreateError{Part: i, cause: err}
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return Made{}, err
	}
	var all Made
	for _, m := range made {
		all.FramesInjected += m.FramesInjected
		all.Loads = append(all.Loads, m.Loads...)
		all.Lacking = append(all.Lacking, m.Lacking...)
	}
	slices.SortFunc(all.Loads, func(a, b *api.GuestLoad) int { return strings.Compare(a.Guest, b.Guest) })
	slices.SortFunc(all.Lacking, func(a, b Lacking) int { return strings.Compare(a.Guest, b.Guest) })
	return all, nil
}

func (d *Deployer) createOn(ctx context.Context, inc Incarnation, p Part, peers []*api.Peer, shared *sharing.Check, progress func(*api.Event)) (made Made, err error) {
	client, err := d.cfg.Nodes.Client(p.Node.Name, p.Node.Address)
	if err != nil {
		return made, err
	}
	if err := p.checkAgent(inc); err != nil {
		return made, err
	}
	req := requestFor(inc, p, peers)
	if len(p.Images) == 0 { // restored guests have their keys
		req.LoginSecret = inc.loginSecret[:]
	}
	created := make(map[string]*api.CreateGuestsUpdate, len(p.Guests)) // by guest, because a reopened stream repeats its messages
	err = nodeconn.Follow(ctx, d.cfg.Create, func(ctx context.Context) (grpc.ServerStreamingClient[api.CreateGuestsUpdate], error) {
		return client.CreateGuests(ctx, req)
	}, func(u *api.CreateGuestsUpdate) {
		if u.GetCreated() {
			created[u.GetGuest()] = u
		}
		progress(&api.Event{
			Step: StepCreate, Node: p.Node.Name, Guest: u.GetGuest(), Text: u.GetUnbootable(),
			DoneBytes: u.GetDoneBytes(), TotalBytes: u.GetTotalBytes(),
		})
	})
	if err != nil {
		return made, err
	}
	for _, spec := range p.Guests {
		u := created[spec.GetName()]
		if u == nil {
			return Made{}, fault.New(fault.Internal, "the node ended the call without creating guest %s", spec.GetName())
		}
		if err := shared.Add(p.Node.Name, spec.GetName(), u.GetStorage()); err != nil {
			return Made{}, err
		}
		made.FramesInjected += u.GetFramesInjected()
		if load := u.GetLoad(); load != nil {
			made.Loads = append(made.Loads, &api.GuestLoad{
				Guest: spec.GetName(), Way: text.Clip(load.GetWay(), maxLoadText), Reason: text.Clip(load.GetReason(), maxLoadText),
				PutBackBytes: load.GetPutBackBytes(), Memory: load.GetMemory(),
			})
		}
		if u.GetFirmwareReplaced() != "" || u.GetMemoryMissing() != "" {
			made.Lacking = append(made.Lacking, Lacking{Guest: spec.GetName(), Replaced: u.GetFirmwareReplaced(), Missing: u.GetMemoryMissing()})
		}
	}
	return made, nil
}

// maxLoadText bounds, in bytes, each text of a node about how it has restored a guest.
const maxLoadText = 512

// Replaces reports whether the part's node ends the guests of earlier incarnations when it creates those of inc.
func (p Part) Replaces(inc Incarnation) bool { return inc.InPlace && p.Node.LoadsLazily }

// requestFor returns the request for a node to create its part.
func requestFor(inc Incarnation, p Part, peers []*api.Peer) *api.CreateGuestsRequest {
	return &api.CreateGuestsRequest{
		Fence: inc.Fence, Cluster: inc.Cluster, Epoch: inc.Epoch, Disks: inc.Disks, Fencing: api.FencingOf(inc.Fencing),
		Memory: inc.Memory, ShareMemory: inc.Shares, NewGeneration: inc.Copies, InPlace: p.Replaces(inc),
		Guests: p.Guests, Peers: peers, Images: p.Images, Packs: p.Packs, Uplinks: p.Uplinks, Gateways: p.Gateways,
		MorePacksIn: p.MorePacksIn,
	}
}

// peersOf returns the other nodes with guests of the cluster, and their NICs.
func peersOf(self Node, parts []Part) []*api.Peer {
	var peers []*api.Peer
	for _, p := range parts {
		if p.Node.Name != self.Name {
			peers = append(peers, &api.Peer{
				Node: p.Node.Name, FabricAddress: p.Node.FabricAddress, KernelAddress: p.Node.KernelAddress,
				Cards: cardsOf(p.Guests),
			})
		}
	}
	slices.SortFunc(peers, func(a, b *api.Peer) int { return strings.Compare(a.Node, b.Node) })
	return peers
}

// cardsOf returns the NICs of guests that are on the fabric. It skips invalid addresses:
// the node that creates the guest refuses them with a better message.
func cardsOf(guests []*api.GuestSpec) []*api.PeerCard {
	var cards []*api.PeerCard
	for _, g := range guests {
		for _, n := range g.GetNics() {
			mac, err := net.ParseMAC(n.GetMac())
			if n.GetBridge() == "" && err == nil {
				cards = append(cards, &api.PeerCard{Network: n.GetNetwork(), Mac: mac})
			}
		}
	}
	return cards
}

// StepClocks runs the guests with closed NICs and sets their clocks, on all nodes at once.
// It returns the guests whose clock could not be set, each with the reason.
func (d *Deployer) StepClocks(ctx context.Context, inc Incarnation, nodes []Node) (failed []string, err error) {
	var mu sync.Mutex
	err = d.onEach(inc, nodes, StepClocks, func(client api.NodeClient) error {
		reply, err := nodeconn.Ask(ctx, d.cfg.Release, func(ctx context.Context) (*api.StepClocksReply, error) {
			return client.StepClocks(ctx, &api.StepClocksRequest{Fence: inc.Fence, Cluster: inc.Cluster})
		})
		mu.Lock()
		defer mu.Unlock()
		failed = append(failed, reply.GetFailed()...)
		return err
	})
	slices.Sort(failed)
	return failed, err
}

// Release lets the guests run, on all nodes at once. It tries every node even after a
// failure, because some running guests are better than none.
func (d *Deployer) Release(ctx context.Context, inc Incarnation, nodes []Node) error {
	return d.onEach(inc, nodes, StepRelease, func(client api.NodeClient) error {
		_, err := nodeconn.Ask(ctx, d.cfg.Release, func(ctx context.Context) (*api.ReleaseGuestsReply, error) {
			return client.ReleaseGuests(ctx, &api.ReleaseGuestsRequest{Fence: inc.Fence, Cluster: inc.Cluster})
		})
		if err != nil {
			return err
		}
		return failpoint.Inject(ctx, failpoint.CoordinatorAfterRelease)
	})
}

// Destroy ends the cluster's guests on all nodes at once. It tries every node even after a
// failure. A node without guests of the cluster has nothing to do.
func (d *Deployer) Destroy(ctx context.Context, inc Incarnation, nodes []Node) error {
	return d.onEach(inc, nodes, StepDestroy, func(client api.NodeClient) error {
		_, err := nodeconn.Ask(ctx, d.cfg.Destroy, func(ctx context.Context) (*api.DestroyGuestsReply, error) {
			return client.DestroyGuests(ctx, &api.DestroyGuestsRequest{Fence: inc.Fence, Cluster: inc.Cluster})
		})
		return err
	})
}

// DestroyEach is like Destroy but returns the error of each node, in the order of nodes.
func (d *Deployer) DestroyEach(ctx context.Context, inc Incarnation, nodes []Node) []error {
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() { errs[i] = d.Destroy(ctx, inc, []Node{n}) })
	}
	wg.Wait()
	return errs
}

// onEach calls all nodes at once and joins their errors in the order of nodes.
func (d *Deployer) onEach(inc Incarnation, nodes []Node, step string, call func(api.NodeClient) error) error {
	errs := d.onEachNode(inc, nodes, step, func(_ Node, client api.NodeClient) error { return call(client) })
	return errors.Join(errs...)
}

// onEachNode calls all nodes at once and returns the error of each, in the order of nodes.
func (d *Deployer) onEachNode(inc Incarnation, nodes []Node, step string, call func(Node, api.NodeClient) error) []error {
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			errs[i] = d.timed(inc, n, step, func() error {
				client, err := d.cfg.Nodes.Client(n.Name, n.Address)
				if err != nil {
					return err
				}
				return call(n, client)
			})
		})
	}
	wg.Wait()
	return errs
}

// timed runs f, logs how long the node took for the step, and adds both to an error.
func (d *Deployer) timed(inc Incarnation, n Node, step string, f func() error) error {
	begun := time.Now()
	if err := f(); err != nil {
		return fmt.Errorf("%s on node %s: %w", step, n.Name, n.doubt(err))
	}
	d.cfg.Logger.Info("step done", "cluster", inc.Cluster, "epoch", inc.Epoch, "node", n.Name, "step", step, "elapsed", time.Since(begun))
	return nil
}
