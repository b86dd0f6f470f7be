package compose

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
)

const noSharing = "guests share no files"

// checkSharing finds the directories in which one guest could write for another. If such a directory begins empty, that
// is its only purpose. If not, it mostly has settings that nobody changes.
func (r *reading) checkSharing(replicas []replica) {
	type use struct {
		types.ServiceVolumeConfig
		service, guest string
	}
	var uses []use
	for _, one := range replicas {
		for _, v := range one.Volumes {
			if v = r.settled(v); v.Type == types.VolumeTypeVolume {
				v.Source = r.model.Volumes[v.Source].Name
			}
			if v.Source != "" && !ofHost(v.Source) && path.Ext(v.Source) != ".sock" && one.index < 2 {
				v.Source = path.Clean(v.Source)
				uses = append(uses, use{v, one.Name, r.guests[one.Name][one.index]})
			}
		}
	}
	told := map[string]bool{}
	for i, u := range uses {
		for _, earlier := range uses[:i] {
			inner, outer := max(u.Source, earlier.Source), min(u.Source, earlier.Source)
			if u.ReadOnly && earlier.ReadOnly || !within(inner, outer) || told[inner] {
				continue
			}
			at := serviceKey(u.service, "volumes").item(u.Target)
			switch told[inner] = u.guest != earlier.guest; {
			case u.guest == earlier.guest:
				if _, err := os.Stat(inner); err != nil && inner != outer {
					r.warn(at, "is apart from %s until you make %s", earlier.Target, inner)
				}
			case u.Type == types.VolumeTypeVolume || !hasFiles(outer):
				r.refuse(at, "cannot work: %s has %s, too, but %s", earlier.guest, inner, noSharing)
			default:
				r.warn(at, "%s has another copy of %s, and neither sees what the other writes", earlier.guest, inner)
			}
		}
	}
}

// hasFiles overlooks those that only keep a directory in Git.
func hasFiles(top string) (has bool) {
	_ = filepath.WalkDir(top, func(_ string, e fs.DirEntry, err error) error { // bind reports the errors
		if has = err == nil && !e.IsDir() && !slices.Contains([]string{".gitkeep", ".keep", ".gitignore"}, e.Name()); has {
			return fs.SkipAll
		}
		return nil
	})
	return has
}
