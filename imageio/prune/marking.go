package prune

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"

	"fermata/imageio/manifest"
	"fermata/imageio/object"
	"fermata/imageio/pack"
	"fermata/imageio/repository"
	"fermata/imageio/tree"
)

// packUse records which objects of a pack are live: needed by a checkpoint.
type packUse struct {
	round     manifest.Round // that made the pack
	size      int64          // of its file
	rawBytes  uint64         // of all objects, uncompressed
	liveBytes uint64         // of the live objects, uncompressed
	live      []uint64       // one bit per object, lowest first
}

// share returns the live fraction of a pack, 0 to 1.
func (u *packUse) share() float64 {
	if u.rawBytes == 0 {
		return 0
	}
	return float64(u.liveBytes) / float64(u.rawBytes)
}

// gain estimates how many bytes a compaction of the pack frees.
func (u *packUse) gain() float64 { return (1 - u.share()) * float64(u.size) }

func (u *packUse) isLive(object int) bool { return u.live[object/64]&(1<<(object%64)) != 0 }

// marking finds the live objects of packs. It reads all trees and trailers once for each
// shard of the objects. So it needs memory for a table of the live objects of one shard,
// for one bit per object of all packs, and for an index of the trees' nodes, which are
// 1/512 of the pages.
type marking struct {
	r      *repository.Repository
	uses   map[pack.ID]*packUse
	nodes  *tree.Reader          // of nodes only
	shards int                   // a power of two
	passes func(done, total int) // reports progress
}

// neededBytes is the most memory that the table takes per object. While it grows, the old
// table with 11 bytes per object exists beside the new one with 21.
const neededBytes = 32

// maxShards is how many shards the first byte of an object's id can distinguish.
const maxShards = 256

// mark finds out which objects of packs are needed by the manifests that each visits. It
// fails if a tree cannot be walked, because then it is unknown what is needed.
func mark(ctx context.Context, r *repository.Repository, packs []pack.ID, memoryBytes int64,
	each func(func(*manifest.Manifest) error) error, passes func(done, total int),
) (map[pack.ID]*packUse, error) {
	k := &marking{r: r, uses: map[pack.ID]*packUse{}, passes: passes}
	var mu sync.Mutex
	objects := uint64(0)
	err := r.Packs.Trailers(ctx, packs, func(_ int, id pack.ID, t *pack.Trailer, err error) error {
		if err != nil {
			return err
		}
		if t.Reference != nil {
			return nil // it holds no data, so it is never compacted
		}
		size, err := r.Packs.Size(id)
		if errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s is being swept: try again", pack.Name(id))
		}
		if err != nil {
			return err
		}
		u := &packUse{round: manifest.Round{Cluster: t.Header.Cluster, Epoch: t.Header.Epoch}, size: size, live: make([]uint64, (len(t.Objects)+63)/64)}
		for i := range t.Objects {
			u.rawBytes += uint64(t.Objects[i].Length)
		}
		mu.Lock()
		defer mu.Unlock()
		k.uses[id] = u
		objects += uint64(len(t.Objects))
		return nil
	})
	if err != nil {
		return nil, err
	}
	if k.nodes, err = tree.Load(ctx, r.Packs, packs, tree.Nodes); err != nil {
		return nil, err
	}
	if err := k.nodes.FirstFailed; err != nil {
		return nil, err
	}
	k.shards = 1
	for k.shards < maxShards && objects*neededBytes/uint64(k.shards) > uint64(memoryBytes) {
		k.shards *= 2
	}
	for shard := range k.shards {
		passes(shard, k.shards)
		if err := k.pass(ctx, packs, shard, each); err != nil {
			return nil, err
		}
	}
	passes(k.shards, k.shards)
	return k.uses, nil
}

// pass marks the objects of one shard.
func (k *marking) pass(ctx context.Context, packs []pack.ID, shard int, each func(func(*manifest.Manifest) error) error) error {
	var needed tree.IDSet
	walked := k.nodes.NewSet()
	mask := byte(k.shards - 1)
	err := each(func(m *manifest.Manifest) error {
		for _, g := range m.Guests {
			for _, o := range g.Objects {
				err := k.nodes.EachObject(ctx, o.Ref(), tree.Traversal{Enter: walked.Add, Want: func(_ object.Kind, id object.ID) bool {
					if id[0]&mask == byte(shard) {
						needed.Add(id)
					}
					return false
				}})
				if err != nil {
					return fmt.Errorf("%s@%d, guest %s, %s %s: %w", m.Cluster, m.Epoch, g.Name, o.Kind, o.Name, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	var mu sync.Mutex
	return k.r.Packs.Trailers(ctx, packs, func(_ int, id pack.ID, t *pack.Trailer, err error) error {
		if err != nil || t.Reference != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		u := k.uses[id]
		if u == nil {
			return fmt.Errorf("%s has just been compacted: try again", pack.Name(id))
		}
		for i := range t.Objects {
			o := &t.Objects[i]
			if o.ID[0]&mask == byte(shard) && needed.Has(o.ID) {
				u.live[i/64] |= 1 << (i % 64)
				u.liveBytes += uint64(o.Length)
			}
		}
		return nil
	})
}
