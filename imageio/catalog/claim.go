package catalog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
	"fermata/imageio/pack"
	"fermata/imageio/packstore"
)

// claim records that a round in flight relies on packs of earlier rounds. It is the
// writer's half of R3: the writer first makes the claim durable and then checks that the
// packs are there. A sweep first takes the packs away and then reads the claims, so one of
// the two always notices the other. FORMAT.md has the full argument.
type claim struct {
	Cluster string   `json:"cluster"`
	Epoch   uint64   `json:"epoch"`
	Node    string   `json:"node"`
	Packs   []string `json:"packs"`
}

// Copier replaces the node's name in the claims and packs of copies, imports and base images,
// because no node of a cluster makes them.
const Copier = "copy"

// maxClaimBody has room for all packs of a manifest.
const maxClaimBody = manifest.MaxLargeBodyBytes

func claimKind() frame.Kind {
	return frame.Kind{Name: "claim", Magic: [8]byte{'F', 'M', 'P', 'C', 'L', 'A', 'I', 'M'}, Version: 1, MaxBody: maxClaimBody}
}

// Claim protects packs from all sweeps until a round has an outcome.
func (c *Catalog) Claim(e manifest.Round, node string, packs []string) error {
	_, err := c.NewClaim(e, node, packs)
	return err
}

// NewClaim is like Claim, and returns a name for DropClaims.
func (c *Catalog) NewClaim(e manifest.Round, node string, packs []string) (name string, _ error) {
	body, err := json.Marshal(claim{Cluster: e.Cluster, Epoch: e.Epoch, Node: node, Packs: packs})
	if err != nil {
		return "", err
	}
	data, err := claimKind().Encode(body)
	if err == nil {
		data, err = c.files.Seal(claimContext(e), data)
	}
	if err != nil {
		return "", err
	}
	token, err := c.files.Names.Token()
	if err != nil {
		return "", err
	}
	dir := c.claimDir(e.Cluster)
	if err := c.files.Ensure(dir); err != nil {
		return "", err
	}
	name = filepath.Join(dir, fmt.Sprintf("%0*d.%s%s", epochDigits, e.Epoch, token, claimSuffix))
	return name, c.files.Write(name+durable.TempSuffix, name, data)
}

// DropClaims removes claims, so that they do not pile up while nobody sweeps. A sweep removes those that remain.
//
// Preconditions: their round has an outcome, and that is durable.
func (c *Catalog) DropClaims(names []string) {
	for _, name := range names {
		_ = c.files.Unguarded().Remove(name)
	}
}

// HasClaim reports whether a round has a claim, or has begun to write one.
func (c *Catalog) HasClaim(e manifest.Round) (bool, error) {
	names, err := c.files.List(c.claimDir(e.Cluster))
	return slices.ContainsFunc(names, func(name string) bool {
		epoch, _, ok := parseClaimName(name)
		return ok && epoch == e.Epoch
	}), err
}

// claimContext returns the context that binds a sealed claim to its round.
func claimContext(e manifest.Round) string { return "claim of " + e.String() }

func decodeClaim(e manifest.Round, data []byte) (node string, packs []pack.ID, err error) {
	body, err := claimKind().Decode(data)
	if err != nil {
		return "", nil, err
	}
	var c claim
	if err := json.Unmarshal(body, &c); err != nil {
		return "", nil, damage.New(claimKind().Name, err)
	}
	if (manifest.Round{Cluster: c.Cluster, Epoch: c.Epoch}) != e {
		return "", nil, damage.New(claimKind().Name, fmt.Errorf("is of %s@%d", c.Cluster, c.Epoch))
	}
	if packs, err = packstore.ParseIDs(c.Packs); err != nil {
		return "", nil, damage.New(claimKind().Name, err)
	}
	return c.Node, packs, nil
}

// claimFile is the file of a claim, as a sweep finds it.
type claimFile struct {
	round manifest.Round
	path  string
	temp  bool // has its temporary name, so it protects nothing yet
	node  string
	packs []pack.ID
	err   error // why it cannot be read; matters only while the round has no outcome
}

// readClaims reads all claims. It leaves out those that disappear meanwhile: their rounds
// have an outcome, or their restarts have ended.
func (c *Catalog) readClaims(ctx context.Context) ([]claimFile, error) {
	clusters, err := c.files.List(filepath.Join(c.files.Path, claimsName))
	if err != nil {
		return nil, err
	}
	var all []claimFile
	for _, cluster := range clusters {
		names, err := c.files.List(c.claimDir(cluster))
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			epoch, temp, ok := parseClaimName(name)
			if !ok {
				continue
			}
			found := claimFile{round: manifest.Round{Cluster: cluster, Epoch: epoch}, path: filepath.Join(c.claimDir(cluster), name), temp: temp}
			if !temp {
				data, err := c.files.Read(found.path, claimContext(found.round), claimKind().MaxLen())
				if errors.Is(err, fs.ErrNotExist) {
					continue
				}
				if err == nil {
					found.node, found.packs, err = decodeClaim(found.round, data)
				}
				found.err = err
			}
			all = append(all, found)
		}
	}
	return all, nil
}
