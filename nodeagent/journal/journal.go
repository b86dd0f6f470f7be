// Package journal stores the durable state of one node: which guests it has created, which
// coordinator it obeys and how far its checkpoint rounds have got. The node writes each record
// before it acts on it, so that a new agent finds every process and every promise of the previous
// one.
//
// The journal is one bbolt file. Each call that writes is one transaction, synced before it
// returns.
package journal

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"

	"fermata/imageio/extent"
	"fermata/protocol/api"
	"fermata/protocol/fencing"
	"fermata/protocol/subnet"
)

// openTimeout bounds the wait for another process that still has the file open.
const openTimeout = time.Second

var (
	bucketClusters = []byte("clusters")
	bucketGuests   = []byte("guests")
	bucketRounds   = []byte("rounds")
)

// ErrLocked means that another process has the journal open.
var ErrLocked = errors.New("journal is in use by another process")

// Cluster is a node's record of one cluster.
type Cluster struct {
	Name  string `json:"name"`
	Store uint64 `json:"store"` // ID of the coordinators' store that issued Fence; 0 if there is none yet
	Fence uint64 `json:"fence"` // largest token of Store that the node has seen
	// RetiredStores are the IDs of stores that Store has replaced. The node refuses their
	// coordinators.
	RetiredStores []uint64 `json:"retired_stores,omitempty"`
	Epoch         uint64   `json:"epoch"` // epoch in which the cluster's present incarnation began
	// From is the checkpoint from which that incarnation was restored, as CLUSTER@EPOCH. It may be empty.
	From string `json:"from,omitempty"`
	// Released is set just before the cluster's guests run for the first time.
	Released bool              `json:"released"`
	Peers    map[string]string `json:"peers"` // node -> fabric address
	// Cards are the NICs of the guests on other nodes, by node. Records of earlier versions do not
	// have them.
	Cards   map[string][]Card `json:"cards,omitempty"`
	Uplinks []Uplink          `json:"uplinks,omitempty"`
	Fencing fencing.Policy    `json:"fencing,omitempty"`

	Gateways []subnet.Network `json:"gateways,omitempty"`
}

// Card is a NIC of a guest on another node.
type Card struct {
	Network string `json:"network"`
	MAC     []byte `json:"mac"`
}

// Uplink connects a network of a cluster to a bridge of this node.
type Uplink struct {
	Network string      `json:"network"`
	Bridge  string      `json:"bridge"` // name of the bridge in the agent's configuration
	Outside api.Outside `json:"outside"`
	MTU     uint32      `json:"mtu,omitempty"`
}

// Guest is the record by which a new agent recovers a guest, or removes one that was only partly
// created.
type Guest struct {
	Cluster string `json:"cluster"`
	Name    string `json:"name"`
	// Epoch is the epoch in which the guest's incarnation began. It is 0 in older journals, which
	// stands for the epoch of the cluster.
	Epoch uint64 `json:"epoch,omitempty"`
	// Spec is the guest's specification, as protobuf JSON.
	Spec json.RawMessage `json:"spec"`
	// Machine is the driver's record of the guest's process. It is empty until the process has
	// started.
	Machine json.RawMessage `json:"machine,omitempty"`
	// Created is set when the guest is complete: restored and connected to the fabric.
	Created bool `json:"created"`
	// Ending is how the guest has ended by itself; nil if it has not, as far as is known.
	Ending *Ending `json:"ending,omitempty"`
	// Bases are the images below the guest's disks, as they were when it was created; nil if they
	// have not been read yet.
	Bases []Base `json:"bases,omitempty"`
	// ExcludedMemory are the ranges that the guest has registered as excluded. Zeroed are the
	// ranges that were excluded from the checkpoint that it was restored from. Addresses are
	// guest-physical. "confidential" is the name of the field in existing records.
	ExcludedMemory []extent.Extent `json:"confidential,omitempty"`
	Zeroed         []extent.Extent `json:"zeroed,omitempty"`
	// Lacked names the memory blocks missing in the checkpoint that the guest was restored from.
	Lacked Lacked `json:"lacked,omitzero"`
	// Quiesced says that the guest may still be in the state into which its hooks bring it before a cut.
	Quiesced bool `json:"quiesced,omitempty"`
}

// Lacked lists the memory blocks of a guest's machine that were missing in its checkpoint, as text
// for the operator.
type Lacked struct {
	Replaced string `json:"replaced,omitempty"` // blocks that contain this node's firmware instead
	Missing  string `json:"missing,omitempty"`  // blocks that are empty
}

// Ending says when and why a guest ended by itself.
type Ending struct {
	UnixNS int64           `json:"unix_ns,omitempty"` // 0 if the time is unknown
	Why    string          `json:"why"`
	Kind   api.GuestEnding `json:"kind,omitempty"`
}

// Journal is an open journal.
//
// Concurrency: safe for use by several goroutines.
type Journal struct {
	db  *bbolt.DB
	dir *os.Root
}

// Open opens the journal in dir, and creates it if it does not exist. It returns ErrLocked if
// another process keeps it open.
func Open(dir string) (*Journal, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create journal directory: %w", err)
	}
	path := filepath.Join(dir, "journal.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: openTimeout})
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return nil, fmt.Errorf("open %s: %w", path, ErrLocked)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	reserve(path)
	err = db.Update(func(tx *bbolt.Tx) error {
		if err := noteExempt(tx); err != nil {
			return err
		}
		for _, name := range [][]byte{bucketClusters, bucketGuests, bucketRounds, bucketDigests} {
			if _, err := tx.CreateBucketIfNotExists(name); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("prepare %s: %w", path, err), db.Close())
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &Journal{db: db, dir: root}, nil
}

// Dir returns the journal's directory, until Close. Like the journal, it works while its file system is unmounted.
func (j *Journal) Dir() *os.Root { return j.dir }

// reserved is the disk space that is reserved for the journal, in bytes. A guest or a round takes a
// few KiB, and bbolt reuses pages.
const reserved = 8 << 20

// reserve allocates disk space for the journal in advance, so that it can still be written when the
// file system is full. If the space cannot be allocated, the journal works without a reserve.
func reserve(path string) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return
	}
	defer f.Close()
	_ = unix.Fallocate(int(f.Fd()), 0, 0, reserved)
}

// Close closes the journal, so that another process can open it.
func (j *Journal) Close() error { return errors.Join(j.db.Close(), j.dir.Close()) }

// PutCluster stores the record of a cluster durably.
func (j *Journal) PutCluster(c Cluster) error {
	return j.put(bucketClusters, c.Name, c)
}

// PutGuest stores the record of a guest durably.
func (j *Journal) PutGuest(g Guest) error {
	return j.put(bucketGuests, g.Cluster+"/"+g.Name, g)
}

// UpdateGuest changes the record of a guest durably. It returns an error if there is no record.
//
// On error: the record has not changed.
func (j *Journal) UpdateGuest(cluster, guest string, change func(*Guest)) error {
	key := []byte(cluster + "/" + guest)
	return j.update(func(tx *bbolt.Tx) error {
		b := tx.Bucket(bucketGuests)
		var g Guest
		if err := json.Unmarshal(b.Get(key), &g); err != nil {
			return fmt.Errorf("record of guest %s: %w", key, err)
		}
		change(&g)
		encoded, err := json.Marshal(g)
		if err != nil {
			return err
		}
		return b.Put(key, encoded)
	})
}

// PutRound stores the record of a cluster's round durably. The round's state machine defines its
// format.
func (j *Journal) PutRound(cluster string, record []byte) error {
	return j.update(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketRounds).Put([]byte(cluster), record)
	})
}

// DeleteRound deletes the round record of a cluster whose incarnation has ended.
func (j *Journal) DeleteRound(cluster string) error {
	return j.update(func(tx *bbolt.Tx) error { return tx.Bucket(bucketRounds).Delete([]byte(cluster)) })
}

// DeleteGuest deletes the record of a guest that has been destroyed completely.
func (j *Journal) DeleteGuest(cluster, guest string) error {
	return j.update(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketGuests).Delete([]byte(cluster + "/" + guest))
	})
}

// Clusters returns the records of all clusters, by name.
func (j *Journal) Clusters() (map[string]Cluster, error) {
	out := map[string]Cluster{}
	err := each(j.db, bucketClusters, func(_ string, c Cluster) { out[c.Name] = c })
	return out, err
}

// Guests returns the records of all guests, ordered by cluster and name.
func (j *Journal) Guests() ([]Guest, error) {
	var out []Guest
	err := each(j.db, bucketGuests, func(_ string, g Guest) { out = append(out, g) })
	return out, err
}

// Rounds returns the newest round record of each cluster, by name.
func (j *Journal) Rounds() (map[string][]byte, error) {
	out := map[string][]byte{}
	err := j.db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketRounds).ForEach(func(k, v []byte) error {
			out[string(k)] = append([]byte(nil), v...)
			return nil
		})
	})
	if err != nil {
		return nil, fmt.Errorf("read journal rounds: %w", err)
	}
	return out, nil
}

func (j *Journal) put(bucket []byte, key string, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode journal record %s: %w", key, err)
	}
	return j.update(func(tx *bbolt.Tx) error { return tx.Bucket(bucket).Put([]byte(key), b) })
}

func (j *Journal) update(f func(*bbolt.Tx) error) error {
	if err := j.db.Update(f); err != nil {
		return fmt.Errorf("write journal: %w", err)
	}
	return nil
}

func each[T any](db *bbolt.DB, bucket []byte, f func(key string, v T)) error {
	err := db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucket).ForEach(func(k, b []byte) error {
			var v T
			if err := json.Unmarshal(b, &v); err != nil {
				return fmt.Errorf("record %s: %w", k, err)
			}
			f(string(k), v)
			return nil
		})
	})
	if err != nil {
		return fmt.Errorf("read journal: %w", err)
	}
	return nil
}
