package tier

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-hclog"

	"fermata/imageio/pack"
	"fermata/imageio/packstore"
	"fermata/nodeagent/pacer"
	"fermata/nodeagent/storage"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
	"fermata/protocol/text"
	rules "fermata/protocol/tier"
)

// Config holds what a Store needs. All fields but Identity, Settings and Room are required.
type Config struct {
	Settings
	Node     string
	StateDir string             // without a tier, the copies for a restart are kept below it
	Identity *identity.Identity // nil: plain text
	Storage  *storage.Repository
	Pacer    *pacer.Pacer
	// Reading returns the epoch of a cluster's incarnation if its guests still fetch memory or disks, and otherwise 0.
	Reading func(cluster string) uint64
	// Room returns how large the tier may become before it takes memory that guests need. It must not block.
	Room func() int64
	Log  hclog.Logger
}

// Directory returns where a node with these settings and this state directory keeps transient packs.
func (s Settings) Directory(stateDir string) string {
	return cmp.Or(s.Dir, filepath.Join(stateDir, "tier"))
}

// Store is the tier of a node.
//
// Concurrency: safe for use by several goroutines. Lock order: naming, mu.
type Store struct {
	cfg   Config // immutable
	dir   string // immutable
	peers *peers // immutable

	// naming is held while a file gets or loses a name, so that the directory agrees with the shelf. Status
	// does not wait for it.
	naming sync.Mutex
	held   heldDir // guarded by naming

	mu      sync.Mutex
	shelf   rules.Shelf[pack.ID]         // guarded by mu
	packs   map[pack.ID]*api.TierPack    // guarded by mu; those on the shelf
	parts   map[rules.Part]*api.TierPart // guarded by mu; likewise
	used    int64                        // guarded by mu; by packs, also by unfinished ones
	problem error                        // guarded by mu; why the directory cannot be used
	stable  map[string]Stable            // guarded by mu; by cluster
}

// Open takes over what an earlier agent has left. If the directory cannot be used, Status says so, and each use of the
// Store tries again.
func Open(cfg Config) *Store {
	s := &Store{
		cfg: cfg, dir: cfg.Directory(cfg.StateDir), peers: newPeers(cfg.Identity),
		packs: map[pack.ID]*api.TierPack{}, parts: map[rules.Part]*api.TierPart{}, stable: map[string]Stable{},
	}
	if _, err := os.Lstat(s.dir); cfg.Bytes > 0 || err == nil {
		if err := s.attach(); err != nil {
			cfg.Log.Error("cannot use the tier", "error", err)
		}
	}
	return s
}

// Close leaves the files to the next agent.
func (s *Store) Close() error {
	s.naming.Lock()
	defer s.naming.Unlock()
	err := s.peers.close()
	if s.held.File != nil {
		err = errors.Join(err, s.held.Close())
		s.held = heldDir{}
	}
	return err
}

// Status describes the tier. It returns nil if the node has none, and holds nothing.
func (s *Store) Status() *api.NodeTier {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cfg.Bytes == 0 && len(s.parts) == 0 {
		return nil
	}
	status := &api.NodeTier{
		Dir: s.dir, SizeBytes: uint64(s.cfg.Bytes), UsedBytes: uint64(s.used), FailureGroup: cmp.Or(s.cfg.Group, s.cfg.Node),
		Newest: map[string]uint64{},
	}
	if s.problem != nil {
		status.Problem = text.OneLine(s.problem)
	}
	for p := range s.parts {
		status.Newest[p.Cluster] = max(status.Newest[p.Cluster], p.Epoch)
	}
	return status
}

// Retry tries again to use a directory that could not be used, or that an empty one had covered.
func (s *Store) Retry() {
	s.mu.Lock()
	broken, empty := s.problem != nil, len(s.parts) == 0 && s.used == 0
	s.mu.Unlock()
	if broken || empty && s.showsFiles() {
		_ = s.attach() // Status reports the error
	}
}

// use keeps the packs of a chain until end is called.
func (s *Store) use(c rules.Chain) (end func(), err error) {
	if err := s.attach(); err != nil {
		return nil, fault.Wrap(fault.NoSpace, err, "node %s", s.cfg.Node)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.shelf.Open(c)
	return sync.OnceFunc(func() {
		s.mu.Lock()
		s.shelf.Close(c)
		s.mu.Unlock()
		s.trim(c.Cluster, func(uint64) bool { return true })
	}), nil
}

// Trim removes the parts of a cluster that need not be kept, and the packs that only they name.
func (s *Store) Trim(cluster string, keep rules.Keep) {
	reading := s.cfg.Reading(cluster)
	s.trim(cluster, func(epoch uint64) bool { return keep.Has(epoch) || epoch < reading })
}

func (s *Store) trim(cluster string, keep func(epoch uint64) bool) {
	s.naming.Lock()
	defer s.naming.Unlock()
	var names []string // the parts first, so that a crash leaves none without its packs
	s.mu.Lock()
	for _, p := range s.shelf.Trim(cluster, keep) {
		delete(s.parts, p)
		names = append(names, partName(p))
	}
	for _, id := range s.shelf.Sweep(cluster) {
		s.forget(id)
		names = append(names, packstore.FinalName(id))
	}
	s.mu.Unlock()
	for _, name := range names {
		s.remove(name)
	}
}

// discard removes a damaged pack.
func (s *Store) discard(id pack.ID) {
	s.naming.Lock()
	defer s.naming.Unlock()
	s.mu.Lock()
	s.forget(id)
	s.mu.Unlock()
	s.remove(packstore.FinalName(id))
}

// forget takes a pack off the books, if it is there. Callers hold mu.
func (s *Store) forget(id pack.ID) {
	s.used -= int64(s.packs[id].GetSizeBytes())
	s.shelf.DropPack(id)
	delete(s.packs, id)
}

// remove deletes a file. Callers hold naming.
func (s *Store) remove(name string) {
	if s.held.File == nil { // the next load finds the file
		return
	}
	if err := s.held.unlink(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.cfg.Log.Warn("cannot remove a file of the tier", "file", name, "error", err)
	}
}

// reserve counts bytes that are about to be written, or gives them back. With limited, it refuses those that do not
// fit. It always refuses those for which guests leave no room.
func (s *Store) reserve(bytes int64, limited bool) error {
	var room int64
	if bytes > 0 {
		room = s.room() // it asks the file system, so not under the lock
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if limited && bytes > 0 && s.used+bytes > s.cfg.Bytes {
		return fault.New(fault.NoSpace, "the tier of node %s is full (%d MiB)", s.cfg.Node, s.cfg.Bytes>>20)
	}
	if bytes > 0 && s.used+bytes > room {
		return fault.WithHint(fault.New(fault.NoSpace, "the tier of node %s is full: guests leave it %d MiB of their tmpfs",
			s.cfg.Node, room>>20), "give tier.dir a tmpfs of its own")
	}
	s.used += bytes
	return nil
}

func (s *Store) room() int64 {
	if s.cfg.Room == nil {
		return math.MaxInt64
	}
	return s.cfg.Room()
}

func (s *Store) crowded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.used > min(s.cfg.Bytes, s.room())/2
}

func (s *Store) has(id pack.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shelf.HasPack(id)
}

// Holds reports whether the node's own guests have contributed to a transient checkpoint of this epoch.
func (s *Store) Holds(cluster string, epoch uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parts[rules.Part{Chain: rules.Chain{Cluster: cluster, Node: s.cfg.Node}, Epoch: epoch}] != nil
}

func (s *Store) packPath(id pack.ID) string { return filepath.Join(s.dir, packstore.FinalName(id)) }

// packID checks the ID of a transient pack in a request.
func packID(raw []byte) (pack.ID, error) {
	if len(raw) != len(pack.ID{}) || !pack.ID(raw).Transient() {
		return pack.ID{}, fault.Wrap(fault.Invalid, fmt.Errorf("%.32x is not the ID of a transient pack", raw), "")
	}
	return pack.ID(raw), nil
}
