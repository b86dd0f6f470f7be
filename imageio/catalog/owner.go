package catalog

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"fermata/imageio/damage"
	"fermata/imageio/durable"
	"fermata/imageio/frame"
	"fermata/imageio/sentinel"
	"fermata/imageio/vfs"
)

// ErrOwned is matched by every *OwnedError.
var ErrOwned = sentinel.New("mismatch", "repository belongs to another installation")

// OwnedError says that a repository belongs to another installation.
type OwnedError struct{ Owner Owner }

func (e *OwnedError) Error() string {
	return fmt.Sprintf("repository belongs to installation %s", e.Owner)
}

// FaultClass returns the class of ErrOwned.
func (e *OwnedError) FaultClass() string { return "mismatch" }

// Is makes every OwnedError match ErrOwned.
func (e *OwnedError) Is(target error) bool { return target == ErrOwned }

// Owner is the installation whose clusters a repository holds. Names of clusters are
// unique only within one installation.
type Owner struct {
	Installation string // identifies it; FORMAT.md says how
	Name         string // for people
	Since        time.Time
}

func (o Owner) String() string {
	return fmt.Sprintf("%.16s (%s, since %s)", o.Installation, o.Name, o.Since.UTC().Format(time.DateTime+" UTC"))
}

// ownerRecord is the body of the owner record.
type ownerRecord struct {
	Installation string `json:"installation"`
	Name         string `json:"name"`
	Since        int64  `json:"since_unix_ns"`
}

func ownerKind() frame.Kind {
	return frame.Kind{Name: "owner record", Magic: [8]byte{'F', 'M', 'O', 'W', 'N', 'E', 'R', 'S'}, Version: 1, MaxBody: 4096}
}

func (c *Catalog) ownerPath() string { return filepath.Join(c.files.Path, ownerName) }

// Owner returns the installation that a repository belongs to.
//
// On error: ErrNotFound if it has no owner.
func (c *Catalog) Owner(context.Context) (Owner, error) {
	data, err := vfs.ReadFile(c.files.FS, c.ownerPath(), ownerKind().MaxLen())
	if errors.Is(err, fs.ErrNotExist) {
		return Owner{}, fmt.Errorf("owner of repository %s: %w", c.files.Path, ErrNotFound)
	}
	var rec ownerRecord
	if err == nil {
		rec, err = decodeOwner(data)
	}
	if err != nil {
		return Owner{}, fmt.Errorf("owner of repository %s: %w", c.files.Path, err)
	}
	return Owner{Installation: rec.Installation, Name: rec.Name, Since: time.Unix(0, rec.Since)}, nil
}

func decodeOwner(data []byte) (rec ownerRecord, err error) {
	body, err := ownerKind().Decode(data)
	if err != nil {
		return rec, err
	}
	if err := json.Unmarshal(body, &rec); err != nil {
		return rec, damage.New(ownerKind().Name, err)
	}
	if rec.Installation == "" {
		return rec, damage.New(ownerKind().Name, errors.New("names no installation"))
	}
	return rec, nil
}

// Own makes an installation the owner of a repository that has none. Owning it again
// succeeds. If several installations try at once, exactly one succeeds.
//
// On error: *OwnedError if another installation owns it.
func (c *Catalog) Own(ctx context.Context, installation, name string) error {
	owner, err := c.Owner(ctx)
	if errors.Is(err, ErrNotFound) {
		if err := c.tryOwn(installation, name); err != nil && !durable.IsTaken(err) {
			return fmt.Errorf("record the owner of repository %s: %w", c.files.Path, err)
		}
		owner, err = c.Owner(ctx)
	}
	if err != nil {
		return err
	}
	if owner.Installation != installation {
		return &OwnedError{Owner: owner}
	}
	return nil
}

func (c *Catalog) tryOwn(installation, name string) error {
	body, err := json.Marshal(ownerRecord{Installation: installation, Name: name, Since: time.Now().UnixNano()})
	if err != nil {
		return err
	}
	data, err := ownerKind().Encode(body)
	if err != nil {
		return err
	}
	token, err := c.files.Names.Token()
	if err != nil {
		return err
	}
	return c.files.Create(c.files.Path, "."+ownerName+"."+token+durable.TempSuffix, ownerName, data)
}

// Disown removes the owner of a repository and returns it. The next installation that uses
// the repository becomes its owner.
//
// On error: ErrNotFound if it has no owner.
func (c *Catalog) Disown(ctx context.Context) (Owner, error) {
	owner, err := c.Owner(ctx)
	if err != nil && !errors.Is(err, damage.ErrCorrupt) {
		return Owner{}, err
	}
	if err := c.files.FS.Remove(c.ownerPath()); err != nil {
		return Owner{}, fmt.Errorf("remove the owner of repository %s: %w", c.files.Path, err)
	}
	return owner, c.files.FS.SyncDir(c.files.Path)
}
