package view

import (
	"fmt"
	"io"
	"strconv"
	"strings"

	"fermata/cmd/internal/render"
	"fermata/imageio/manifest"
	"fermata/imageio/prune"
	"fermata/imageio/repository"
	"fermata/imageio/scrub"
	"fermata/imageio/stats"
	"fermata/imageio/transfer"
	"fermata/internal/plural"
)

// RepoStats is the output of "repo stats".
type RepoStats struct {
	Packs        int                   `json:"packs"`
	StoredBytes  uint64                `json:"stored_bytes"`
	NeededBytes  uint64                `json:"needed_bytes"` // packs that a checkpoint or a round in progress needs
	RawBytes     uint64                `json:"raw_bytes"`
	NonZeroBytes uint64                `json:"non_zero_bytes"`
	UniqueBytes  uint64                `json:"unique_bytes"`
	Checkpoints  []RepoCheckpointStats `json:"checkpoints"`
	Images       []RepoImageStats      `json:"images"`
	PurgeWarning string                `json:"purge_warning,omitempty"` // as in RepoCheck
	Parts
}

// Parts divides a number of bytes by what they belong to.
type Parts struct {
	MemoryBytes uint64 `json:"memory_bytes"`
	DiskBytes   uint64 `json:"disk_bytes"` // what guests have written to their disks
	BaseBytes   uint64 `json:"base_bytes"` // base images in the repository
}

// RepoImageStats holds the sizes of one base image.
type RepoImageStats struct {
	Name         string `json:"name"`
	RawBytes     uint64 `json:"raw_bytes"`
	NonZeroBytes uint64 `json:"non_zero_bytes"`
	NewBytes     uint64 `json:"new_bytes"` // distinct pages that no image before it in the list has
	StoredBytes  uint64 `json:"stored_bytes"`
	Problem      string `json:"problem"`
}

// RepoCheckpointStats holds the sizes of one checkpoint.
type RepoCheckpointStats struct {
	ID           string           `json:"id"`
	Created      Instant          `json:"created"`
	Label        string           `json:"label"`
	RawBytes     uint64           `json:"raw_bytes"`
	NonZeroBytes uint64           `json:"non_zero_bytes"`
	UniqueBytes  uint64           `json:"unique_bytes"` // distinct pages
	NewBytes     uint64           `json:"new_bytes"`    // distinct pages that no checkpoint before it in the list has
	StoredBytes  uint64           `json:"stored_bytes"` // added to packs when it was taken
	Damage       string           `json:"damage"`
	Guests       []RepoGuestStats `json:"guests"`
	Parts
}

// RepoGuestStats holds the sizes of one guest in a checkpoint.
type RepoGuestStats struct {
	Name         string `json:"name"`
	RawBytes     uint64 `json:"raw_bytes"`
	NonZeroBytes uint64 `json:"non_zero_bytes"`
	UniqueBytes  uint64 `json:"unique_bytes"`
	NewBytes     uint64 `json:"new_bytes"`
	Parts
}

func checkpointName(cluster string, epoch uint64) string {
	if name, ok := manifest.ImageName(cluster); ok {
		return "image " + name
	}
	return cluster + "@" + strconv.FormatUint(epoch, 10)
}

// OfRepoStats converts the statistics of a repository.
func OfRepoStats(s *stats.Stats) RepoStats {
	d := RepoStats{Packs: s.Packs, StoredBytes: s.StoredBytes, NeededBytes: s.NeededBytes, RawBytes: s.RawBytes,
		NonZeroBytes: s.NonZeroBytes, UniqueBytes: s.UniqueBytes, Checkpoints: []RepoCheckpointStats{}, Images: []RepoImageStats{}, Parts: Parts(s.Parts)}
	for _, i := range s.Images {
		v := RepoImageStats{Name: i.Name, RawBytes: i.RawBytes, NonZeroBytes: i.NonZeroBytes, NewBytes: i.NewBytes, StoredBytes: i.StoredBytes}
		if i.Err != nil {
			v.Problem = i.Err.Error()
		}
		d.Images = append(d.Images, v)
	}
	for _, c := range s.Checkpoints {
		v := RepoCheckpointStats{ID: checkpointName(c.Cluster, c.Epoch), Created: Instant{c.Created}, Label: c.Label,
			RawBytes: c.RawBytes, NonZeroBytes: c.NonZeroBytes, UniqueBytes: c.UniqueBytes, NewBytes: c.NewBytes,
			StoredBytes: c.StoredBytes, Guests: []RepoGuestStats{}, Parts: Parts(c.Parts)}
		switch {
		case c.Err != nil:
			v.Damage = c.Err.Error()
		case c.Damage != nil:
			v.Damage = c.Damage.String()
		}
		for _, g := range c.Guests {
			v.Guests = append(v.Guests, RepoGuestStats{g.Name, g.RawBytes, g.NonZeroBytes, g.UniqueBytes, g.NewBytes, Parts(g.Parts)})
		}
		d.Checkpoints = append(d.Checkpoints, v)
	}
	return d
}

// WriteTable writes the totals, and one line for each base image, checkpoint and guest.
func (d RepoStats) WriteTable(w io.Writer) error {
	var f render.Fields
	f.Add("content", fmt.Sprintf("%s, %s of them not zero, %s distinct", render.Bytes(d.RawBytes), render.Bytes(d.NonZeroBytes), render.Bytes(d.UniqueBytes)))
	f.Add("data", fmt.Sprintf("%s of memory, %s of disks, %s of base images", render.Bytes(d.MemoryBytes), render.Bytes(d.DiskBytes), render.Bytes(d.BaseBytes)))
	f.Add("packs", fmt.Sprintf("%d with %s, %s of them needed", d.Packs, render.Bytes(d.StoredBytes), render.Bytes(d.NeededBytes)))
	if err := f.Write(w); err != nil {
		return err
	}
	if len(d.Images) > 0 {
		rows := render.NewRows("IMAGE", "RAW", "DATA", "NEW", "STORED", "PROBLEM")
		for _, i := range d.Images {
			rows.Add(i.Name, render.Bytes(i.RawBytes), render.Bytes(i.NonZeroBytes), render.Bytes(i.NewBytes), render.Bytes(i.StoredBytes), i.Problem)
		}
		if err := section(w, rows); err != nil {
			return err
		}
	}
	if len(d.Checkpoints) == 0 {
		return nil
	}
	rows := render.NewRows("CHECKPOINT", "GUEST", "CREATED", "RAW", "DATA", "MEMORY", "DISKS", "BASE", "DISTINCT", "NEW", "STORED", "LABEL", "DAMAGE")
	for _, c := range d.Checkpoints {
		rows.Add(c.ID, "", render.Time(c.Created.Time), render.Bytes(c.RawBytes), render.Bytes(c.NonZeroBytes),
			render.Bytes(c.MemoryBytes), render.Bytes(c.DiskBytes), render.Bytes(c.BaseBytes), render.Bytes(c.UniqueBytes),
			render.Bytes(c.NewBytes), render.Bytes(c.StoredBytes), c.Label, c.Damage)
		for _, g := range c.Guests {
			rows.Add(c.ID, g.Name, "", render.Bytes(g.RawBytes), render.Bytes(g.NonZeroBytes),
				render.Bytes(g.MemoryBytes), render.Bytes(g.DiskBytes), render.Bytes(g.BaseBytes), render.Bytes(g.UniqueBytes), render.Bytes(g.NewBytes), "", "", "")
		}
	}
	return section(w, rows)
}

// RepoCheck is the output of "repo check".
type RepoCheck struct {
	Intact      bool         `json:"intact"`
	Checkpoints int          `json:"checkpoints"`
	Images      int          `json:"images"`
	Packs       int          `json:"packs"`
	ReadPacks   int          `json:"read_packs"` // packs that were read completely
	ReadBytes   uint64       `json:"read_bytes"` // uncompressed
	Damage      []RepoDamage `json:"damage"`
	Unrecorded  string       `json:"unrecorded,omitempty"`   // why the damage could not be recorded in the repository
	Unverified  []string     `json:"unverified,omitempty"`   // base images outside the repository, with reasons
	BaseChanged bool         `json:"base_changed,omitempty"` // one of them has other content

	PurgeWarning string `json:"purge_warning,omitempty"` // needed files are near the purge age
}

// RepoDamage describes one damaged object and the checkpoints that it affects.
type RepoDamage struct {
	Object string    `json:"object"`
	Reason string    `json:"reason"`
	Hits   []RepoHit `json:"hits"`   // empty if no checkpoint needs the object
	Images []string  `json:"images"` // affected base images
}

// RepoHit names an affected checkpoint and its guests that cannot be restored.
type RepoHit struct {
	Checkpoint string   `json:"checkpoint"`
	Guests     []string `json:"guests"` // empty if no guest can be restored
}

// OfRepoCheck converts the report of a check.
func OfRepoCheck(r scrub.CheckReport) RepoCheck {
	d := RepoCheck{Intact: len(r.Damage) == 0, Checkpoints: r.Checkpoints, Images: r.Images, Packs: r.Packs, ReadPacks: r.ReadPacks, ReadBytes: r.Bytes, Damage: []RepoDamage{}, Unrecorded: r.Unrecorded}
	d.Unverified, d.BaseChanged = r.Unverified, r.BaseChanged
	for _, x := range r.Damage {
		v := RepoDamage{Object: x.Object, Reason: x.Reason, Hits: []RepoHit{}, Images: list(x.Images)}
		for _, h := range x.Hits {
			v.Hits = append(v.Hits, RepoHit{checkpointName(h.Cluster, h.Epoch), list(h.Guests)})
		}
		d.Damage = append(d.Damage, v)
	}
	return d
}

// WriteTable says whether the repository is intact, and lists the damaged objects.
func (d RepoCheck) WriteTable(w io.Writer) error {
	if err := writeUnverified(w, d.Unverified); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "%s: %s in %s, %s read completely (%s)\n", verdict(d.Damage), d.subject(),
		plural.Count(d.Packs, "pack"), plural.Count(d.ReadPacks, "pack"), render.Bytes(d.ReadBytes))
	if err == nil && d.Unrecorded != "" {
		_, err = fmt.Fprintf(w, "not recorded in the repository: %s\n", d.Unrecorded)
	}
	if err != nil || d.Intact {
		return err
	}
	rows := render.NewRows("OBJECT", "COSTS", "REASON")
	for _, x := range d.Damage {
		var costs []string
		for _, name := range x.Images {
			costs = append(costs, "image:"+name)
		}
		for _, h := range x.Hits {
			cost := h.Checkpoint
			if len(h.Guests) > 0 {
				cost += ":" + strings.Join(h.Guests, "+")
			}
			costs = append(costs, cost)
		}
		rows.Add(x.Object, strings.Join(costs, ","), x.Reason)
	}
	return section(w, rows)
}

// subject counts the checkpoints and base images to which the verdict applies.
func (d RepoCheck) subject() string {
	checkpoints, images := plural.Count(d.Checkpoints, "checkpoint"), plural.Count(d.Images, "base image")
	if len(d.Damage) == 0 {
		return checkpoints + " and " + images
	}
	hit, hitImages := map[string]bool{}, map[string]bool{}
	for _, x := range d.Damage {
		for _, h := range x.Hits {
			hit[h.Checkpoint] = true
		}
		for _, name := range x.Images {
			hitImages[name] = true
		}
	}
	return fmt.Sprintf("%d of %s and %d of %s", len(hit), checkpoints, len(hitImages), images)
}

// RepoRepair is the output of "repo repair".
type RepoRepair struct {
	Found    RepoCheck `json:"found"`
	Repaired []string  `json:"repaired"` // packs
	Left     RepoCheck `json:"left"`

	RecordRebuilt bool `json:"record_rebuilt,omitempty"` // the file fermata-repository was lost
}

// OfRepoRepair converts the report of a repair.
func OfRepoRepair(r scrub.RepairReport) RepoRepair {
	return RepoRepair{Found: OfRepoCheck(r.Found), Repaired: list(r.Repaired), Left: OfRepoCheck(r.Left)}
}

// WriteTable writes what was repaired and which damage is left.
func (d RepoRepair) WriteTable(w io.Writer) error {
	if _, err := fmt.Fprintf(w, "%s found, %s replaced\n", plural.Count(len(d.Found.Damage), "damaged object"),
		plural.Count(len(d.Repaired), "pack")); err != nil {
		return err
	}
	return d.Left.WriteTable(w)
}

// RepoRelease is the output of "repo release".
type RepoRelease struct {
	Installation string  `json:"installation"` // installation that owned the repository; empty if its record could not be read
	Name         string  `json:"name"`
	Since        Instant `json:"since"`
}

// OfOwner converts the record of a repository's owner.
func OfOwner(o repository.Owner) RepoRelease {
	return RepoRelease{Installation: o.Installation, Name: o.Name, Since: Instant{o.Since}}
}

// WriteTable names the former owner.
func (d RepoRelease) WriteTable(w io.Writer) error {
	_, err := fmt.Fprintf(w, "released; it belonged to installation %.16s (%s)\n", d.Installation, d.Name)
	return err
}

// RepoPrune is the output of "repo prune".
type RepoPrune struct {
	DryRun       bool           `json:"dry_run"`
	Checkpoints  []RepoDecision `json:"checkpoints"`
	GarbagePacks int            `json:"garbage_packs"` // planned, as the sizes below; for what was done, see Done
	GarbageBytes uint64         `json:"garbage_bytes"`
	CompactPacks int            `json:"compact_packs"`
	CompactBytes uint64         `json:"compact_bytes"`
	KeepBytes    uint64         `json:"keep_bytes"` // estimated size of the packs to compact after their compaction
	InFlight     []string       `json:"in_flight"`  // rounds in progress, whose packs are kept
	Unknown      []string       `json:"unknown"`    // packs that cannot be attributed to a round
	NoCompaction string         `json:"no_compaction"`
	Done         *RepoPruneDone `json:"done"` // null for a dry run
}

// RepoDecision says whether prune keeps a checkpoint, and why.
type RepoDecision struct {
	ID      string  `json:"id"`
	Created Instant `json:"created"`
	Label   string  `json:"label"`
	Keep    bool    `json:"keep"`
	Why     string  `json:"why"`
	Damaged bool    `json:"damaged"` // known damage affects some of its guests
}

// RepoPruneDone counts what prune has done.
type RepoPruneDone struct {
	Deleted      int      `json:"deleted"` // checkpoints
	Swept        int      `json:"swept"`   // packs deleted because they had no live data
	Compacted    int      `json:"compacted"`
	Busy         int      `json:"busy"` // packs kept because a checkpoint or a restart began to use them meanwhile
	FreedBytes   uint64   `json:"freed_bytes"`
	WrittenBytes uint64   `json:"written_bytes"`
	Damaged      []string `json:"damaged"`
	NoRoom       string   `json:"no_room,omitempty"`   // why compaction ended early
	Forgotten    int      `json:"forgotten,omitempty"` // tombstones
}

// OfRepoPrune converts a plan and, unless done is nil, the report of its execution.
func OfRepoPrune(p *prune.Plan, done *prune.Report) RepoPrune {
	d := RepoPrune{DryRun: done == nil, Checkpoints: []RepoDecision{}, GarbagePacks: p.GarbagePacks, GarbageBytes: p.GarbageBytes,
		CompactPacks: p.CompactPacks, CompactBytes: p.CompactBytes, KeepBytes: p.KeepBytes, InFlight: []string{},
		Unknown: list(p.Unknown), NoCompaction: p.NoCompaction}
	for _, c := range p.Checkpoints {
		d.Checkpoints = append(d.Checkpoints, RepoDecision{ID: checkpointName(c.Cluster, c.Epoch), Created: Instant{c.Created}, Label: c.Label, Keep: c.Keep, Why: c.Why, Damaged: c.Damaged})
	}
	for _, r := range p.InFlight {
		d.InFlight = append(d.InFlight, checkpointName(r.Cluster, r.Epoch))
	}
	if done != nil {
		d.Done = &RepoPruneDone{Deleted: done.Deleted, Swept: done.Swept, Compacted: done.Compacted, Busy: done.Busy,
			FreedBytes: done.FreedBytes, WrittenBytes: done.WrittenBytes, Damaged: list(done.Damaged), NoRoom: done.NoRoom}
		d.Done.Forgotten = done.Forgotten
	}
	return d
}

// WriteTable writes the decision about each checkpoint, and how much space is freed.
func (d RepoPrune) WriteTable(w io.Writer) error {
	rows := render.NewRows("CHECKPOINT", "CREATED", "VERDICT", "WHY", "LABEL")
	for _, c := range d.Checkpoints {
		verdict := "delete"
		if c.Keep {
			verdict = "keep"
		}
		rows.Add(c.ID, render.Time(c.Created.Time), verdict, c.Why, c.Label)
	}
	if err := rows.Write(w); err != nil {
		return err
	}
	var f render.Fields
	if d.DryRun {
		f.Add("would remove", fmt.Sprintf("%s with %s", plural.Count(d.GarbagePacks, "pack"),
			render.Bytes(d.GarbageBytes)))
		f.Add("would compact", fmt.Sprintf("%s with %s to about %s", plural.Count(d.CompactPacks, "pack"),
			render.Bytes(d.CompactBytes), render.Bytes(d.KeepBytes)))
	} else {
		f.Add("deleted", plural.Count(d.Done.Deleted, "checkpoint"))
		f.Add("removed", plural.Count(d.Done.Swept, "pack"))
		f.Add("compacted", fmt.Sprintf("%s, %s written", plural.Count(d.Done.Compacted, "pack"),
			render.Bytes(d.Done.WrittenBytes)))
		f.Add("freed", render.Bytes(d.Done.FreedBytes))
		if d.Done.Forgotten > 0 {
			f.Add("forgot", plural.Count(d.Done.Forgotten, "tombstone"))
		}
		if d.Done.Busy > 0 {
			f.Add("left", fmt.Sprintf("%s that came into use meanwhile", plural.Count(d.Done.Busy, "pack")))
		}
		f.Add("damaged", strings.Join(d.Done.Damaged, "; "))
		if first, _, _ := strings.Cut(d.Done.NoRoom, "\n"); first != "" { // the others follow from it
			f.Add("no room", "compacting has not finished, so prune again when there is room ("+first+")")
		}
	}
	f.Add("not compacted", d.NoCompaction)
	f.Add("in flight", strings.Join(d.InFlight, ", "))
	f.Add("unknown", strings.Join(d.Unknown, ", "))
	return section(w, &f)
}

// RepoCopies is the output of "repo copy" and "checkpoints import".
type RepoCopies struct {
	Checkpoints []RepoCopy `json:"checkpoints"`
	Images      []RepoCopy `json:"images,omitempty"` // the ID of a base image is its name

	Bases *ImportedBases `json:"bases,omitempty"` // only of an import
}

// RepoCopy describes one checkpoint that was copied or imported.
type RepoCopy struct {
	ID          string `json:"id"`
	Present     bool   `json:"present"` // the repository had it already
	NewBytes    uint64 `json:"new_bytes"`
	StoredBytes uint64 `json:"stored_bytes"`
}

// Add appends a checkpoint.
func (d *RepoCopies) Add(cluster string, epoch uint64, r transfer.CopyReport) {
	d.Checkpoints = append(d.Checkpoints, RepoCopy{checkpointName(cluster, epoch), r.Present, r.NewBytes, r.StoredBytes})
}

// AddImage appends a base image.
func (d *RepoCopies) AddImage(name string, r transfer.CopyReport) {
	d.Images = append(d.Images, RepoCopy{name, r.Present, r.NewBytes, r.StoredBytes})
}

// WriteTable writes one line for each checkpoint and base image.
func (d RepoCopies) WriteTable(w io.Writer) error {
	rows := render.NewRows("CHECKPOINT", "WAS THERE", "NEW", "STORED")
	for _, c := range d.Checkpoints {
		rows.Add(c.ID, c.Present, render.Bytes(c.NewBytes), render.Bytes(c.StoredBytes))
	}
	for _, i := range d.Images {
		rows.Add("image:"+i.ID, i.Present, render.Bytes(i.NewBytes), render.Bytes(i.StoredBytes))
	}
	if err := rows.Write(w); err != nil || d.Bases == nil {
		return err
	}
	return d.Bases.write(w)
}

// CheckpointDiff is the output of "checkpoints diff".
type CheckpointDiff struct {
	A      string      `json:"a"`
	B      string      `json:"b"`
	Guests []GuestDiff `json:"guests"` // those that differ
}

// GuestDiff describes how one guest differs.
type GuestDiff struct {
	Name         string      `json:"name"`
	State        string      `json:"state"` // changed, added or removed
	ChangedBytes int64       `json:"changed_bytes"`
	Changed      Parts       `json:"changed"`
	Images       []ImageDiff `json:"images"`
}

// ImageDiff describes how one image of a guest differs.
type ImageDiff struct {
	Kind         string `json:"kind"`
	Name         string `json:"name"`
	SizeA        int64  `json:"size_a_bytes"`
	SizeB        int64  `json:"size_b_bytes"`
	ChangedBytes int64  `json:"changed_bytes"`
}

// OfDiff converts the differences between checkpoints a and b.
func OfDiff(a, b string, diffs []stats.GuestDiff) CheckpointDiff {
	d := CheckpointDiff{A: a, B: b, Guests: []GuestDiff{}}
	for _, g := range diffs {
		v := GuestDiff{Name: g.Guest, State: "changed", Images: []ImageDiff{}}
		switch {
		case g.Added:
			v.State = "added"
		case g.Removed:
			v.State = "removed"
		}
		var changed stats.Parts
		for _, i := range g.Images {
			changed.Add(i.Kind, uint64(i.ChangedBytes))
			v.ChangedBytes += i.ChangedBytes
			v.Images = append(v.Images, ImageDiff{string(i.Kind), i.Name, i.SizeA, i.SizeB, i.ChangedBytes})
		}
		v.Changed = Parts(changed)
		d.Guests = append(d.Guests, v)
	}
	return d
}

// WriteTable writes one line for each image that differs.
func (d CheckpointDiff) WriteTable(w io.Writer) error {
	if len(d.Guests) == 0 {
		_, err := fmt.Fprintf(w, "%s and %s do not differ\n", d.A, d.B)
		return err
	}
	rows := render.NewRows("GUEST", "STATE", "KIND", "IMAGE", "SIZE "+d.A, "SIZE "+d.B, "CHANGED")
	for _, g := range d.Guests {
		for _, i := range g.Images {
			rows.Add(g.Name, g.State, i.Kind, i.Name, render.Bytes(i.SizeA), render.Bytes(i.SizeB), render.Bytes(i.ChangedBytes))
		}
	}
	return rows.Write(w)
}

// RepoKeys is the output of "repo key list", "add" and "remove".
type RepoKeys struct {
	Keys []RepoKey `json:"keys"`
}

// RepoKey is a key that opens a repository.
type RepoKey struct {
	ID   string `json:"id"`
	Used bool   `json:"used"` // this command has used the key
}

// OfRepoKeys converts the IDs of a repository's keys. used is the ID of the key that opened it.
func OfRepoKeys(ids []string, used string) RepoKeys {
	d := RepoKeys{Keys: []RepoKey{}}
	for _, id := range ids {
		d.Keys = append(d.Keys, RepoKey{ID: id, Used: id == used})
	}
	return d
}

// WriteTable writes one line for each key.
func (d RepoKeys) WriteTable(w io.Writer) error {
	if len(d.Keys) == 0 {
		_, err := fmt.Fprintln(w, "not encrypted")
		return err
	}
	rows := render.NewRows("KEY", "USED NOW")
	for _, k := range d.Keys {
		used := "no"
		if k.Used {
			used = "yes"
		}
		rows.Add(k.ID, used)
	}
	return rows.Write(w)
}
