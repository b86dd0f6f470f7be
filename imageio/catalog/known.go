package catalog

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"fermata/imageio/damage"
	"fermata/imageio/frame"
	"fermata/imageio/manifest"
)

// Damage is a pack, a run or an object that is not as it was written.
type Damage struct {
	Object string // names the pack, run or object
	Reason string
	// Guests lists, sorted, the guests that cannot be restored because of it. It is empty
	// if the checkpoint needs nothing from there, or if other packs hold intact copies.
	Guests []string
}

// Unread reports whether the file system has refused to read the bytes, so that nobody has seen them to be wrong.
func (d Damage) Unread() bool { return strings.Contains(d.Reason, syscall.EIO.Error()) }

// KnownDamage is the damage that verifications have found in a checkpoint. The repository
// keeps it until a verification reads the whole checkpoint and finds it intact.
type KnownDamage struct {
	Found  time.Time // when it was last found; zero if the damage record itself is damaged
	Damage []Damage  // damage that affects guests, sorted by Object; without Guests it affects all
	More   int       // damaged objects for which the record had no room, at least
}

// String describes the damage in one line.
func (k *KnownDamage) String() string {
	guests := map[string]bool{}
	whole := k.More > 0
	for _, d := range k.Damage {
		whole = whole || len(d.Guests) == 0
		for _, g := range d.Guests {
			guests[g] = true
		}
	}
	affected := "the whole checkpoint"
	if !whole {
		affected = fmt.Sprintf("guests %s", joinSome(slices.Sorted(maps.Keys(guests)), 8))
	}
	found := ""
	if !k.Found.IsZero() {
		found = " found on " + k.Found.UTC().Format(time.DateTime+" UTC")
	}
	what, first := "damage", k.Damage[0]
	if i := slices.IndexFunc(k.Damage, Damage.Unread); i >= 0 {
		what, first = "a read error", k.Damage[i]
	}
	return fmt.Sprintf("%s%s affects %s: %s: %s", what, found, affected, first.Object, first.Reason)
}

// MayHavePassed reports whether the damage includes read errors. A file system also returns those during an outage.
func (k *KnownDamage) MayHavePassed() bool {
	return slices.ContainsFunc(k.Damage, Damage.Unread)
}

// joinSome joins the first few names and says how many more there are.
func joinSome(names []string, few int) string {
	out := ""
	for i, n := range names {
		if i == few {
			return fmt.Sprintf("%s and %d more", out, len(names)-few)
		}
		if i > 0 {
			out += ", "
		}
		out += n
	}
	return out
}

// damageRecord is the body of a damage record.
type damageRecord struct {
	Cluster string           `json:"cluster"`
	Epoch   uint64           `json:"epoch"`
	Found   int64            `json:"found_unix_ns"`
	Damage  []recordedDamage `json:"damage"`
	More    int              `json:"more,omitempty"`
}

type recordedDamage struct {
	Object string   `json:"object"`
	Reason string   `json:"reason"`
	Guests []string `json:"guests,omitempty"`
}

const (
	// maxRecorded bounds the damaged objects that a record names. A verification lists all.
	maxRecorded = 64
	// maxDamageBody has room for maxRecorded objects with a thousand guests each.
	maxDamageBody = 8 << 20
	// maxRecordedReason is the length in bytes at which a reason is cut.
	maxRecordedReason = 1 << 10
)

func damageKind() frame.Kind {
	return frame.Kind{Name: "damage record", Magic: [8]byte{'F', 'M', 'D', 'A', 'M', 'A', 'G', 'E'}, Version: 1, MaxBody: maxDamageBody}
}

// damageContext names a damage record in errors, and binds a sealed one to its checkpoint.
func damageContext(e manifest.Round) string { return "damage of " + e.String() }

func (c *Catalog) damageRecordPath(e manifest.Round) string {
	return filepath.Join(c.clusterDir(e.Cluster), fmt.Sprintf("%0*d%s", epochDigits, e.Epoch, damageSuffix))
}

// KnownDamage returns the known damage of a checkpoint, or nil if there is none. A damage
// record that cannot be decoded counts as damage to the whole checkpoint until the
// checkpoint is verified again.
//
// On error: the error of the file system.
func (c *Catalog) KnownDamage(_ context.Context, cluster string, epoch uint64) (*KnownDamage, error) {
	if err := manifest.ValidCluster(cluster); err != nil {
		return nil, err
	}
	e := manifest.Round{Cluster: cluster, Epoch: epoch}
	data, err := c.files.Read(c.damageRecordPath(e), damageContext(e), damageKind().MaxLen())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var k *KnownDamage
	if err == nil {
		k, err = decodeDamage(e, data)
	}
	if errors.Is(err, damage.ErrCorrupt) || errors.Is(err, frame.ErrNewerFormat) {
		return &KnownDamage{Damage: []Damage{{Object: damageContext(e), Reason: damage.ReasonOf(err)}}}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", damageContext(e), err)
	}
	return k, nil
}

// decodeDamage decodes the damage record of a checkpoint.
//
// On error: damage, or ErrNewerFormat.
func decodeDamage(e manifest.Round, data []byte) (*KnownDamage, error) {
	body, err := damageKind().Decode(data)
	if err != nil {
		return nil, err
	}
	var rec damageRecord
	if err := json.Unmarshal(body, &rec); err != nil {
		return nil, damage.New(damageKind().Name, err)
	}
	if (manifest.Round{Cluster: rec.Cluster, Epoch: rec.Epoch}) != e {
		return nil, damage.New(damageKind().Name, fmt.Errorf("is of %s@%d", rec.Cluster, rec.Epoch))
	}
	if len(rec.Damage) == 0 || len(rec.Damage) > maxRecorded || rec.More < 0 {
		return nil, damage.New(damageKind().Name, fmt.Errorf("%d objects and %d more", len(rec.Damage), rec.More))
	}
	k := &KnownDamage{Found: time.Unix(0, rec.Found), More: rec.More}
	for _, d := range rec.Damage {
		k.Damage = append(k.Damage, Damage(d))
	}
	return k, nil
}

// RecordDamage makes the result of a verification durable. found is the damage that affects
// guests of the checkpoint. If the verification has read every byte of the checkpoint (all),
// found replaces the damage known before; otherwise it is added to that.
func (c *Catalog) RecordDamage(ctx context.Context, e manifest.Round, found []Damage, all bool) error {
	before, err := c.KnownDamage(ctx, e.Cluster, e.Epoch)
	if err != nil {
		return err
	}
	if len(found) == 0 {
		if before == nil || !all {
			return nil
		}
		if err := c.files.FS.Remove(c.damageRecordPath(e)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return c.files.FS.SyncDir(c.clusterDir(e.Cluster))
	}
	now := &KnownDamage{Damage: slices.Clone(found)}
	if before != nil && !all {
		for _, d := range before.Damage {
			if !slices.ContainsFunc(found, func(f Damage) bool { return f.Object == d.Object }) {
				now.Damage = append(now.Damage, d)
			}
		}
		now.More = before.More
	}
	slices.SortFunc(now.Damage, func(a, b Damage) int { return cmp.Compare(a.Object, b.Object) })
	if n := len(now.Damage) - maxRecorded; n > 0 {
		if i := slices.IndexFunc(now.Damage, Damage.Unread); i >= maxRecorded { // see MayHavePassed
			now.Damage[maxRecorded-1] = now.Damage[i]
		}
		// Not the sum, because both numbers may count the same objects.
		now.Damage, now.More = now.Damage[:maxRecorded], max(now.More, n)
	}
	for i := range now.Damage {
		if d := &now.Damage[i]; len(d.Reason) > maxRecordedReason {
			d.Reason = d.Reason[:maxRecordedReason]
		}
	}
	if before != nil && before.More == now.More && slices.EqualFunc(before.Damage, now.Damage, sameDamage) {
		return nil // a nightly check does not write the same record again
	}
	return c.UsingReserve(func() error { return c.writeDamage(e, now) })
}

func sameDamage(a, b Damage) bool {
	return a.Object == b.Object && a.Reason == b.Reason && slices.Equal(a.Guests, b.Guests)
}

func (c *Catalog) writeDamage(e manifest.Round, k *KnownDamage) error {
	rec := damageRecord{Cluster: e.Cluster, Epoch: e.Epoch, Found: time.Now().UnixNano(), More: k.More}
	for _, d := range k.Damage {
		rec.Damage = append(rec.Damage, recordedDamage(d))
	}
	body, err := json.Marshal(rec)
	if err != nil {
		return err
	}
	data, err := damageKind().Encode(body)
	if err == nil {
		data, err = c.files.Seal(damageContext(e), data)
	}
	if err != nil {
		return err
	}
	return c.writeBeside(e, c.damageRecordPath(e), data)
}
