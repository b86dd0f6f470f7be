package guest

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"fermata/nodeagent/hostfile"
	"fermata/nodeagent/internal/ram"
	"fermata/nodeagent/journal"
	"fermata/protocol/fault"
	"fermata/protocol/round"
)

// Config configures a Host.
type Config struct {
	Node        string       // name of the node
	CPUVendor   string       // of its processors; empty: unknown
	StateDir    string       // parent of the guests' runtime directories
	MemoryDir   string       // parent of the directories with the guests' memory files
	MemoryBytes int64        // memory for all guests together
	Memory      *ram.Account // default: one of MemoryBytes, for a node without a tier
	Journal     *journal.Journal
	Log         hclog.Logger
	Tell        func() // makes the node report a change to its coordinator at once; must not block
}

// Host keeps track of the clusters and guests on this node.
//
// Concurrency: safe for use by several goroutines.
type Host struct {
	Config // immutable

	// Images opens base images again after an outage. Set it before WatchStalls.
	Images *hostfile.Images

	mu       sync.Mutex
	clusters map[string]*Cluster // guarded by mu
}

// NewHost returns a Host without guests.
func NewHost(cfg Config) *Host {
	if cfg.Memory == nil {
		cfg.Memory = ram.NewAccount(cfg.MemoryBytes, ram.Dirs{Memory: cfg.MemoryDir}, nil)
	}
	return &Host{Config: cfg, clusters: map[string]*Cluster{}}
}

// Load adds the clusters of an earlier agent, without their guests.
func (h *Host) Load(clusters map[string]journal.Cluster) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, rec := range clusters {
		h.clusters[name] = h.newCluster(rec)
	}
}

// Clusters returns all clusters that the node knows, in no particular order.
func (h *Host) Clusters() []*Cluster {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Values(h.clusters))
}

// Cluster returns the cluster with the given name, or nil if the node does not know it.
func (h *Host) Cluster(name string) *Cluster {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.clusters[name]
}

// Find returns a complete guest, or one that has finished since this agent has had it.
func (h *Host) Find(cluster, name string) (*Guest, error) {
	if c := h.Cluster(cluster); c != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		if g, ok := c.guests[name]; ok && g.state.isResident() && g.Machine != nil {
			return g, nil
		}
	}
	return nil, fault.New(fault.NotFound, "guest %s of cluster %s is not on node %s", name, cluster, h.Node)
}

// FindLost returns a guest that has no usable machine, or nil. Only the fields that never change may be used. Unless
// the guest has ended, it is out of reach or is being destroyed, and may still run.
func (h *Host) FindLost(cluster, name string) (_ *Guest, ended bool) {
	if c := h.Cluster(cluster); c != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		if g, ok := c.guests[name]; ok && g.state.isLost() {
			return g, g.ending != nil
		}
	}
	return nil, false
}

// Processes returns the process IDs of the QEMUs of all complete guests.
func (h *Host) Processes() (pids []int) {
	for _, c := range h.Clusters() {
		for _, g := range c.Guests() {
			pids = append(pids, g.Machine.PID())
		}
	}
	return pids
}

// MemoryFree returns how much memory is left for new guests, in bytes. It may be negative.
func (h *Host) MemoryFree() int64 { return h.Memory.Free() }

// GuestsDir returns the parent of the guests' runtime directories.
func (h *Host) GuestsDir() string { return filepath.Join(h.StateDir, "guests") }

// Dir returns the runtime directory of a guest.
func (h *Host) Dir(cluster, name string) string {
	return filepath.Join(h.GuestsDir(), cluster+"."+name)
}

// MemoryPath returns the directory that holds the guest's memory file.
func (h *Host) MemoryPath(cluster, name string) string {
	return filepath.Join(h.MemoryDir, cluster+"."+name)
}

// RemoveFiles removes a guest's directories if they exist.
func (h *Host) RemoveFiles(cluster, name string) error {
	if err := errors.Join(h.RemoveState(h.Dir(cluster, name)), os.RemoveAll(h.MemoryPath(cluster, name))); err != nil {
		return fmt.Errorf("remove files of guest %s: %w", name, err)
	}
	return nil
}

// RemoveState is os.RemoveAll for a path below StateDir. It also works while that is unmounted or covered, when the
// path alone would find nothing and succeed.
func (h *Host) RemoveState(path string) error {
	if below, err := filepath.Rel(h.StateDir, path); err == nil && h.Journal != nil {
		_ = h.Journal.Dir().RemoveAll(below) // it refuses a site's symbolic links to other disks
	}
	return os.RemoveAll(path)
}

// Epochs returns, for each cluster, the newest epoch whose colour a guest on this node can have.
// That is the epoch of the last round that the cluster's member was asked to prepare. The member
// journals it before it starts to prepare.
func (h *Host) Epochs(clusters map[string]journal.Cluster) (map[string]uint64, error) {
	records, err := h.Journal.Rounds()
	if err != nil {
		return nil, err
	}
	epochs := map[string]uint64{}
	for name, c := range clusters {
		epochs[name] = c.Epoch
		record, ok := records[name]
		if !ok {
			continue
		}
		var last round.Journal
		if err := json.Unmarshal(record, &last); err != nil {
			return nil, fmt.Errorf("rounds of cluster %s: decode journal: %w", name, err)
		}
		epochs[name] = max(c.Epoch, uint64(last.Epoch))
	}
	return epochs, nil
}
